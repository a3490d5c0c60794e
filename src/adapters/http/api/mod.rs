//! The calls of the API. `routes` lists them, `http_api`, `operators` and `inspect` carry them out, `openapi` describes them.

pub(crate) mod data_request;
pub(crate) mod http_api;
pub(crate) mod inspect;
mod layout;
pub(crate) mod many_keys;
pub(crate) mod openapi;
pub(crate) mod operators;
mod patterns;
pub(crate) mod raw_values;
pub(crate) mod routes;
mod schemas;
pub(crate) mod service;
mod transfer;
pub(crate) mod watch;
