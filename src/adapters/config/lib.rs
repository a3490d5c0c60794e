//! The configuration of a node: defaults, `lally.yml`, environment and flags.
//!
//! `config` declares all settings. `layers` checks each value where it was set, so an error names the place to change. `figment`
//! merges the values and extracts the struct. `rules` checks it as a whole before the node touches anything.
//!
//! `docs/configuration.md` is the reference for users.

mod changes;
mod config;
mod config_inputs;
mod effective;
mod file;
mod flags;
mod forms;
mod hooks;
mod layers;
mod memory;
mod rules;
mod setting;
mod value_parsers;

pub use changes::{Change, Changes};
pub use config::Config;
pub use config_inputs::ConfigInputs;
pub use effective::{Settings, ShowForm};
pub use flags::Flags;
pub use forms::{Fsync, LogFormat, RedisPort, RedisReads};
pub use hooks::{PolicyRuleConfig, WebhookConfig};
pub use layers::ConfigError;
pub use memory::available_memory;
pub use value_parsers::{AdvertiseAddr, SeedAddr, parse_duration};
