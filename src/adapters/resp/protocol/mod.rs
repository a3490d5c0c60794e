//! The protocol: parsing requests, writing replies, and patterns.

pub(crate) mod glob;
pub(crate) mod numbers;
pub(crate) mod parser;
pub(crate) mod replies;
pub(crate) mod reply;
pub(crate) mod texts;
