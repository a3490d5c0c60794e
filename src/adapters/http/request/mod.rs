//! What happens to a request before it is executed: access control, limits, and reading the body.

pub(crate) mod body;
pub(crate) mod guard;
pub(crate) mod headers;
pub(crate) mod identity;
pub mod limits;
pub(crate) mod origins;
