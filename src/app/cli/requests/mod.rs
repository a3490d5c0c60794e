//! `lally get`, `add`, `cluster` and the other commands that query a running node.
//!
//! `request` defines their arguments. `run` sends the request and picks the exit code. `responses` parses the
//! responses. `output` formats them for display.

pub(crate) mod output;
pub(crate) mod request;
pub(crate) mod responses;
pub(crate) mod run;

pub(crate) use output::{escape_control_chars, escape_json_control_chars, table};
pub(crate) use request::{ClientCommand, NodeArgs};
pub(crate) use responses::{ErrorResponse, parse_response};
pub(crate) use run::{run, send};
