//! The arguments and replies of `AUTH` and `HELLO`.

use crate::admin::client::client_text;
use crate::execution::context::is;
use crate::protocol::numbers::parse_integer;
use crate::protocol::reply::{CommandError, Reply};
use crate::scripts::engine::REDIS_VERSION;

/// The arguments of `HELLO`.
pub(crate) struct Hello<'a> {
    pub(crate) is_resp3: bool,
    pub(crate) token: Option<&'a [u8]>,
    pub(crate) name: Option<String>,
}

impl<'a> Hello<'a> {
    /// Parses the arguments. `is_resp3` is the current protocol, which stays if they name no version.
    pub(crate) fn parse(args: &[&'a [u8]], mut is_resp3: bool) -> Result<Self, CommandError> {
        let mut options = args.iter().skip(1);
        if let Some(version) = options.next() {
            let wrong = CommandError::new("ERR Protocol version is not an integer or out of range");
            is_resp3 = match parse_integer(version).ok_or(wrong)? {
                2 => false,
                3 => true,
                _ => return Err(CommandError::new("NOPROTO unsupported protocol version")),
            };
        }
        let (mut name, mut token) = (None, None);
        while let Some(option) = options.next() {
            if is(option, "AUTH")
                && let (Some(_), Some(given)) = (options.next(), options.next())
            {
                token = Some(*given);
            } else if is(option, "SETNAME")
                && let Some(given) = options.next()
            {
                name = Some(client_text(given, "Client names")?);
            } else {
                let option = String::from_utf8_lossy(option);
                return Err(format!("ERR Syntax error in HELLO option '{option}'").into());
            }
        }
        Ok(Self { is_resp3, token, name })
    }
}

/// Writes the reply to `HELLO`.
pub(crate) fn push_hello(reply: &mut Reply, mode: &str, client_id: u64) {
    reply.map(7);
    for (name, value) in
        [("server", "redis"), ("version", REDIS_VERSION), ("mode", mode), ("role", "master")]
    {
        reply.bulk(name);
        reply.bulk(value);
    }
    reply.bulk("proto");
    reply.integer(if reply.is_resp3 { 3 } else { 2 });
    reply.bulk("id");
    reply.integer(client_id.cast_signed());
    reply.bulk("modules");
    reply.array(0);
}

/// Returns the token of `AUTH`, or `None` if none needs to be checked. The user name is optional, and is ignored.
/// `is_open` says whether the server accepts clients without a token.
pub(crate) fn auth_token<'a>(
    args: &[&'a [u8]],
    is_open: bool,
) -> Result<Option<&'a [u8]>, CommandError> {
    match *args {
        // As in Redis, a default user without a password accepts any password.
        [_, _, _] if is_open => Ok(None),
        [_, _] if is_open => Err(CommandError::new(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        )),
        [_, token] | [_, _, token] => Ok(Some(token)),
        _ => Err(CommandError::SYNTAX),
    }
}
