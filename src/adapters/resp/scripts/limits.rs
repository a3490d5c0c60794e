//! The limits of scripts.
//!
//! Lua counts its own instructions and memory, but not those of functions that are written in Rust or C. And a table can
//! contain the same table or string many times, so a small one can describe an endless text. So each function that walks a
//! table or builds a text checks both limits as it goes, and builds no copy outside of Lua other than that text.

use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, VmState};

/// How long the scripts of a program may run together. All other programs of the cluster wait for them.
pub(super) const MAX_TIME: Duration = Duration::from_secs(2);

/// How much memory all scripts may use together. Each text or result that is built outside of Lua has the same limit.
pub(super) const MAX_MEMORY: usize = 64 << 20;

/// How often the time is checked. One instruction can take milliseconds, if it copies a long string.
const CHECKED_INSTRUCTIONS: u32 = 100;

/// When the script is stopped.
struct Deadline(Instant);

/// Stops the script at this time. It could catch the error, so from then on each instruction fails.
pub(super) fn limit_time(lua: &Lua, deadline: Instant) -> mlua::Result<()> {
    lua.set_app_data(Deadline(deadline));
    let every = HookTriggers::new().every_nth_instruction(CHECKED_INSTRUCTIONS);
    lua.set_global_hook(every, move |lua, _| {
        check_time(lua).or_else(|stopped| {
            let each = HookTriggers::new().every_nth_instruction(1);
            lua.set_global_hook(each, |lua, _| check_time(lua).map(|()| VmState::Continue))?;
            Err(stopped)
        })?;
        Ok(VmState::Continue)
    })
}

/// Fails when the script has taken too long.
pub(super) fn check_time(lua: &Lua) -> mlua::Result<()> {
    let is_over = lua.app_data_ref::<Deadline>().is_some_and(|end| Instant::now() >= end.0);
    if is_over {
        let text =
            "the script took too long, and was stopped; nothing that it has written takes effect";
        return Err(mlua::Error::runtime(text));
    }
    Ok(())
}

/// Fails if a script may not make something of this length outside of Lua.
pub(super) fn check_size(bytes: usize) -> mlua::Result<()> {
    if bytes > MAX_MEMORY {
        let text = "not enough memory: a text or result of the script exceeds 64 MiB";
        return Err(mlua::Error::MemoryError(text.to_owned()));
    }
    Ok(())
}
