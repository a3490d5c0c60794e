//! `lally get`, `add`, `cluster` and the other commands that ask a running node.
//!
//! `question` has their arguments. `run` asks and decides how the command ends. `answers` parses what the node
//! says. `output` formats the answers for people.

mod answers;
mod output;
mod question;
mod run;

pub(crate) use answers::{ErrorAnswer, parse_response};
pub(crate) use output::{escape_control_chars, escape_json_control_chars, table};
pub(crate) use question::{AskedNode, Question};
pub(crate) use run::{ask, send};
