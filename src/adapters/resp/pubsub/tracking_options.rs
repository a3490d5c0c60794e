//! `TrackingOptions`: the options of `CLIENT TRACKING`.

use bytes::Bytes;

use crate::execution::context::{CommandResult, integer};
use crate::execution::report::Tracks;
use crate::protocol::reply::CommandError;

use super::trackers::Target;

/// How many prefixes a client may have, and how long each may be.
const MAX_PREFIXES: usize = 256;
const MAX_PREFIX_BYTES: usize = 1_024;

/// How a client tracks keys.
#[derive(Default)]
pub(crate) struct TrackingOptions {
    pub(crate) mode: Mode,
    pub(crate) is_noloop: bool,
    pub(crate) prefixes: Vec<Bytes>,
    /// The id of the client that gets the invalidations, or 0.
    pub(crate) redirect: u64,
    pub(crate) target: Option<Target>,
    /// Whether `CLIENT CACHING` applies to the next command or transaction.
    pub(crate) has_exception: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    #[default]
    Reads,
    OptIn,
    OptOut,
    Broadcast,
}

impl TrackingOptions {
    /// Whether the next commands must report the keys that they read and write.
    pub(crate) const fn tracks(&self) -> Tracks {
        let reads = match self.mode {
            Mode::Reads | Mode::Broadcast => true,
            Mode::OptIn => self.has_exception,
            Mode::OptOut => !self.has_exception,
        };
        Tracks { reads, writes: self.is_noloop }
    }

    pub(crate) fn parse(options: &[&[u8]]) -> Result<Self, CommandError> {
        let (mut parsed, mut options) = (Self::default(), options.iter());
        while let Some(option) = options.next() {
            let mut value = || options.next().ok_or(CommandError::SYNTAX);
            match option.to_ascii_uppercase().as_slice() {
                b"NOLOOP" => parsed.is_noloop = true,
                b"BCAST" => parsed.set_mode(Mode::Broadcast)?,
                b"OPTIN" => parsed.set_mode(Mode::OptIn)?,
                b"OPTOUT" => parsed.set_mode(Mode::OptOut)?,
                b"PREFIX" => parsed.add_prefix(value()?)?,
                b"REDIRECT" if parsed.redirect == 0 => {
                    parsed.redirect = integer(value()?)?.cast_unsigned();
                }
                b"REDIRECT" => {
                    return Err(CommandError::new(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        match (parsed.mode == Mode::Broadcast, parsed.prefixes.is_empty()) {
            (true, true) => parsed.prefixes.push(Bytes::new()),
            (false, false) => {
                return Err(CommandError::new(
                    "ERR PREFIX option requires BCAST mode to be enabled",
                ));
            }
            _ => {}
        }
        Ok(parsed)
    }

    fn set_mode(&mut self, mode: Mode) -> CommandResult {
        match std::mem::replace(&mut self.mode, mode) {
            before if before == Mode::Reads || before == mode => Ok(()),
            before if before == Mode::Broadcast || mode == Mode::Broadcast => {
                Err(CommandError::new("ERR OPTIN and OPTOUT are not compatible with BCAST"))
            }
            _ => Err(CommandError::new("ERR You can't use both OPTIN and OPTOUT")),
        }
    }

    fn add_prefix(&mut self, prefix: &[u8]) -> CommandResult {
        if self.prefixes.len() == MAX_PREFIXES || prefix.len() > MAX_PREFIX_BYTES {
            let limit = format!("{MAX_PREFIXES} prefixes of {MAX_PREFIX_BYTES} bytes");
            return Err(format!("ERR a client can track at most {limit}").into());
        }
        match self.prefixes.iter().find(|it| it.starts_with(prefix) || prefix.starts_with(it)) {
            None => self.prefixes.push(Bytes::copy_from_slice(prefix)),
            Some(other) if other == prefix => {}
            Some(other) => {
                let [one, other] = [&other[..], prefix].map(String::from_utf8_lossy);
                let rule = "Prefixes for a single client must not overlap.";
                return Err(format!(
                    "ERR Prefix '{one}' overlaps with the prefix '{other}'. {rule}"
                )
                .into());
            }
        }
        Ok(())
    }

    /// Keeps the prefixes of an earlier `CLIENT TRACKING ON`. Fails if the two modes are incompatible.
    pub(crate) fn follow(&mut self, before: &Self) -> CommandResult {
        let mode = match (before.mode, self.mode) {
            (old, new) if (old == Mode::Broadcast) != (new == Mode::Broadcast) => {
                "BCAST mode on/off"
            }
            (Mode::OptIn, Mode::OptOut) | (Mode::OptOut, Mode::OptIn) => "OPTIN/OPTOUT mode",
            _ => return before.prefixes.iter().try_for_each(|prefix| self.add_prefix(prefix)),
        };
        Err(format!("ERR You can't switch {mode} before disabling tracking for this client").into())
    }
}
