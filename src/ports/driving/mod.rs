//! Driving ports: adapters call them on behalf of clients and peers, and the engine implements them.

pub(crate) mod client;
pub(crate) mod command;
pub(crate) mod command_batch;
pub(crate) mod layout;
pub(crate) mod log_level;
#[cfg(feature = "testing")]
pub(crate) mod mock_client;
pub(crate) mod replica;
pub(crate) mod status;
pub(crate) mod watch;
