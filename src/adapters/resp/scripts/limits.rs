//! The limits of scripts.
//!
//! Lua cannot be interrupted within an instruction or a library function. So the time is checked between them, after every
//! function and every few instructions.
//!
//! Lua counts its own memory, but not that of functions written in Rust. Also, a table can contain the same table
//! or string many times, so a small table can expand to unbounded text. So each function that walks a table or
//! builds a text checks both limits as it goes, and keeps no copy outside Lua other than that text.

use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, VmState};

/// The total time limit for the scripts of one command batch. They block all other batches of the cluster.
/// It is shorter when fuzzing, because the fuzzer writes many endless loops.
pub(crate) const MAX_TIME: Duration = Duration::from_millis(if cfg!(fuzzing) { 50 } else { 2_000 });

/// How much memory all scripts may use together. Each text or result that is built outside of Lua has the same limit.
pub(crate) const MAX_MEMORY: usize = 64 << 20;

const TOO_SLOW: &str =
    "the script took too long, and was stopped; nothing that it has written takes effect";

/// The time at which the running script is aborted.
struct Deadline(Instant);

/// Aborts the running script when `deadline` passes.
pub(crate) fn limit_time(lua: &Lua, deadline: Instant) -> mlua::Result<()> {
    lua.set_app_data(Deadline(deadline));
    check_every(lua, check_interval(lua.used_memory()), deadline)
}

/// Checks the deadline after every function return, and every `interval` instructions.
fn check_every(lua: &Lua, interval: u32, deadline: Instant) -> mlua::Result<()> {
    let triggers = HookTriggers::new().on_returns().every_nth_instruction(interval);
    lua.set_global_hook(triggers, move |lua, _| {
        let is_over = Instant::now() >= deadline;
        // The script could catch the error, so from now on each instruction fails.
        let next = if is_over { 1 } else { check_interval(lua.used_memory()) };
        if next != interval {
            check_every(lua, next, deadline)?;
        }
        if is_over { Err(mlua::Error::runtime(TOO_SLOW)) } else { Ok(VmState::Continue) }
    })
}

/// How many instructions may run unchecked while Lua uses this much memory.
///
/// An instruction that compares or converts a string takes time in proportion to its length. No string is longer than the
/// memory in use. Without calling a function, a script needs at least 2.5 instructions to double that length. So all
/// instructions between two checks together read about [`MAX_MEMORY`] bytes at most.
fn check_interval(used_bytes: usize) -> u32 {
    let doublings = MAX_MEMORY.ilog2().saturating_sub(used_bytes.max(1).ilog2() + 1);
    (doublings * 5 / 2).max(1)
}

/// Fails when the script has taken too long.
pub(crate) fn check_time(lua: &Lua) -> mlua::Result<()> {
    let is_over = lua.app_data_ref::<Deadline>().is_some_and(|end| Instant::now() >= end.0);
    if is_over { Err(mlua::Error::runtime(TOO_SLOW)) } else { Ok(()) }
}

/// Calls `build`, which creates Lua values from `bytes` bytes of input. It must not run Lua code.
///
/// While there is a memory limit, mlua wraps each allocation in a protected call. That took a quarter of the time of `BullMQ`'s
/// scripts. So the limit is lifted if these bytes cannot reach it.
pub(crate) fn build_values<T>(lua: &Lua, bytes: usize, build: impl FnOnce() -> T) -> T {
    // One byte of MessagePack can become a table.
    if lua.used_memory().saturating_add(bytes.saturating_mul(256)) < MAX_MEMORY / 2 {
        lua.set_memory_limit(0).ok();
    }
    let values = build();
    lua.set_memory_limit(MAX_MEMORY).ok();
    values
}

/// Fails if a text or result of this size, built outside Lua, exceeds the memory limit.
pub(crate) fn check_size(bytes: usize) -> mlua::Result<()> {
    if bytes > MAX_MEMORY {
        let text = "not enough memory: a text or result of the script exceeds 64 MiB";
        return Err(mlua::Error::MemoryError(text.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_between_two_checks_read_a_bounded_number_of_bytes() {
        // Four copies of a string take five instructions. No other number of copies grows faster.
        let growth = 4_f64.powf(0.2);
        for used in (10..=26).flat_map(|bits| [(1_u32 << bits) - 1, 1 << bits]) {
            let interval = check_interval(used as usize);
            for growing in 0..interval {
                let longest = f64::from(used) * growth.powf(growing.into());
                let read = longest * f64::from(interval - growing);
                assert!(read <= f64::from(3_u32 << 25), "{used} bytes: {read}");
            }
        }
    }
}
