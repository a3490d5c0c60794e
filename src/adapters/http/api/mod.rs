//! The calls of the API. `routes` lists them, `service` routes requests to them, and `openapi` describes them.
//! `http_api` and `call` hold what they share. The other files are their handlers.

mod call;
mod data_request;
mod events;
mod history;
mod http_api;
mod inspect;
mod layout;
mod many_keys;
mod openapi;
mod operators;
mod raw_values;
mod redis;
mod route;
mod routes;
pub(crate) mod service;
mod transfer;
mod usage;
mod watch;
