//! Commands for streams: `entries` adds, lists and removes entries, and `reads` waits for them. `groups` has the commands for
//! consumer groups, and `info` describes all of it. The rules are in [`lally_domain::types::stream`].

pub(crate) mod entries;
pub(crate) mod groups;
pub(crate) mod ids;
pub(crate) mod info;
pub(crate) mod reads;
