//! `Scripts`: runs scripts, and remembers them by their hash.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::fmt::Write;
use std::time::Instant;

use mlua::{Function, Lua, LuaOptions, MultiValue, StdLib, Value};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::adapters::resp::commands::command::{Command, Flags};
use crate::adapters::resp::commands::context::{Context, check_arity};
use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::limits::{MAX_MEMORY, MAX_TIME, check_size, check_time, limit_time};
use super::patterns::{search, search_text};
use super::values::{ResultError, ResultWriter, UsesResp3};
use super::{bits, json, msgpack, pack, values};

/// How much of each argument of `redis.log` is logged.
const LOGGED_BYTES: usize = 1_024;

/// Scripts that clients have loaded are kept. Of those that were only run, the last ones.
const KEPT_SCRIPTS: usize = 500;

/// The version of Redis that scripts and clients are told.
pub(crate) const REDIS_VERSION: &str = "7.2.5";
const REDIS_VERSION_NUMBER: u32 = 0x0007_0205;

#[derive(Default)]
pub(crate) struct Scripts(Mutex<State>);

#[derive(Default)]
struct State {
    engine: Option<Engine>,
    scripts: HashMap<String, Script>,
    /// Those that were only run, the oldest first.
    unloaded: VecDeque<String>,
}

struct Script {
    source: Vec<u8>,
    compiled: Option<Function>,
}

struct Engine {
    lua: Lua,
    compile: Function,
    run: Function,
}

/// How a script is called.
pub(crate) struct Call<'a> {
    pub(crate) sha: String,
    /// `None` if only the hash is known.
    pub(crate) source: Option<&'a [u8]>,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) arguments: &'a [&'a [u8]],
    pub(crate) is_read_only: bool,
}

/// The SHA-1 of a script, in hexadecimal digits.
pub(crate) fn sha1(source: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, source);
    hash.as_ref().iter().fold(String::with_capacity(40), |mut text, byte| {
        // This cannot fail.
        write!(text, "{byte:02x}").ok();
        text
    })
}

impl Scripts {
    /// Remembers a script until it is flushed. Returns its hash.
    pub(crate) fn load(&self, source: &[u8]) -> Result<String, CommandError> {
        let mut state = self.0.lock();
        let sha = sha1(source);
        state.compile(&sha, source, Instant::now() + MAX_TIME)?;
        state.unloaded.retain(|known| *known != sha);
        Ok(sha)
    }

    pub(crate) fn knows(&self, sha: &str) -> bool {
        self.0.lock().scripts.contains_key(sha)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().scripts.len()
    }

    pub(crate) fn flush(&self) {
        *self.0.lock() = State::default();
    }

    /// Runs a script and writes its result.
    pub(crate) fn run(&self, c: &mut Context<'_>, call: &Call<'_>) -> Result<(), CommandError> {
        let mut state = self.0.lock();
        let no_script = CommandError::new("NOSCRIPT No matching script. Please use EVAL.");
        let source = match (state.scripts.get(&call.sha), call.source) {
            (Some(known), _) => known.source.clone(),
            (None, Some(source)) => {
                state.unloaded.push_back(call.sha.clone());
                if state.unloaded.len() > KEPT_SCRIPTS
                    && let Some(oldest) = state.unloaded.pop_front()
                {
                    state.scripts.remove(&oldest);
                }
                source.to_vec()
            }
            (None, None) => return Err(no_script),
        };
        let script = state.compile(&call.sha, &source, deadline(c))?;
        let State { engine: Some(engine), .. } = &*state else { return Err(no_script) };
        let flags = Shebang::of(&source)?;
        let is_read_only = call.is_read_only || flags.is_read_only;
        let result = engine.run(c, call, &script, is_read_only);
        let is_half_full = || engine.lua.used_memory() > MAX_MEMORY / 2;
        if is_half_full() && (engine.lua.gc_collect().is_err() || is_half_full()) {
            state.engine = None;
            state.scripts.values_mut().for_each(|script| script.compiled = None);
        }
        result
    }
}

impl State {
    fn compile(
        &mut self,
        sha: &str,
        source: &[u8],
        deadline: Instant,
    ) -> Result<Function, CommandError> {
        if let Some(Script { compiled: Some(compiled), .. }) = self.scripts.get(sha) {
            return Ok(compiled.clone());
        }
        if self.engine.is_none() {
            let failed =
                |error: mlua::Error| CommandError::from(format!("ERR Lua does not start: {error}"));
            self.engine = Some(Engine::new().map_err(failed)?);
        }
        let Some(engine) = &self.engine else { return Err(CommandError::SYNTAX) };
        Shebang::of(source)?;
        // A comment instead of the first line, so that line numbers stay.
        let text =
            if source.starts_with(b"#!") { [b"--", source].concat() } else { source.to_vec() };
        let compiled = engine.compile(&text, deadline).map_err(|error| {
            let text = one_line(&error.to_string());
            CommandError::from(format!("ERR Error compiling script (new function): {text}"))
        })?;
        let script = Script { source: source.to_vec(), compiled: Some(compiled.clone()) };
        self.scripts.insert(sha.to_owned(), script);
        Ok(compiled)
    }
}

/// The flags in the first line of a script, such as `#!lua flags=no-writes`.
struct Shebang {
    is_read_only: bool,
}

impl Shebang {
    fn of(source: &[u8]) -> Result<Self, CommandError> {
        let mut parsed = Self { is_read_only: false };
        let Some(line) = source.strip_prefix(b"#!") else { return Ok(parsed) };
        let end = line.iter().position(|byte| *byte == b'\n');
        let end = end.ok_or(CommandError::new("ERR Invalid script shebang"))?;
        let line = String::from_utf8_lossy(line.get(..end).unwrap_or_default()).into_owned();
        let mut words = line.split_whitespace();
        match words.next() {
            Some("lua") => {}
            other => {
                let engine = other.unwrap_or_default();
                return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
            }
        }
        for word in words {
            let Some(flags) = word.strip_prefix("flags=") else {
                return Err(format!("ERR Unknown lua shebang option: {word}").into());
            };
            for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
                match flag {
                    "no-writes" => parsed.is_read_only = true,
                    "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                    _ => {
                        return Err(format!("ERR Unexpected flag in script shebang: {flag}").into());
                    }
                }
            }
        }
        Ok(parsed)
    }
}

impl Engine {
    fn new() -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(MAX_MEMORY)?;
        let ours = lua.create_table()?;
        ours.raw_set("cjson", json::library(&lua)?)?;
        ours.raw_set("cmsgpack", msgpack::library(&lua)?)?;
        ours.raw_set("bit", bits::library(&lua)?)?;
        ours.raw_set("struct", pack::library(&lua)?)?;
        ours.raw_set("version", REDIS_VERSION)?;
        ours.raw_set("version_number", REDIS_VERSION_NUMBER)?;
        let sha1hex = |lua: &Lua, text: mlua::LuaString| {
            check_time(lua)?;
            Ok(sha1(&text.as_bytes()))
        };
        ours.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
        ours.raw_set("search", lua.create_function(search)?)?;
        ours.raw_set("search_text", lua.create_function(search_text)?)?;
        ours.raw_set("check_time", lua.create_function(|lua, ()| check_time(lua))?)?;
        let knows = |_: &Lua, name: String| Ok(Command::find(name.as_bytes()).is_some());
        ours.raw_set("knows", lua.create_function(knows)?)?;
        let use_resp3 = |lua: &Lua, is_resp3: bool| {
            lua.set_app_data(UsesResp3(is_resp3));
            Ok(())
        };
        ours.raw_set("use_resp3", lua.create_function(use_resp3)?)?;
        let log = |_: &Lua, (level, text): (i64, mlua::Variadic<mlua::LuaString>)| {
            let beginning = |text: &mlua::LuaString| {
                let bytes = text.as_bytes();
                String::from_utf8_lossy(bytes.get(..LOGGED_BYTES).unwrap_or(&bytes)).into_owned()
            };
            let text = text.iter().map(beginning).collect::<Vec<_>>().join(" ");
            // Scripts log what users have in their keys and values, so nobody sees it by default.
            tracing::debug!(level, text, "script");
            Ok(())
        };
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (compile, run) = prelude.call((ours, lua.create_function(log)?))?;
        Ok(Self { lua, compile, run })
    }

    fn compile(&self, text: &[u8], deadline: Instant) -> mlua::Result<Function> {
        let text = self.lua.create_string(text)?;
        limit_time(&self.lua, deadline)?;
        let compiled = self.compile.call::<(Option<Function>, Value)>((text, "@user_script"));
        self.lua.remove_global_hook();
        match compiled? {
            (Some(compiled), _) => Ok(compiled),
            (None, reason) => Err(mlua::Error::runtime(reason.to_string()?)),
        }
    }

    fn run(
        &self,
        c: &mut Context<'_>,
        call: &Call<'_>,
        script: &Function,
        is_read_only: bool,
    ) -> Result<(), CommandError> {
        let outer = std::mem::replace(&mut c.reply, Reply::new(false));
        let db = c.db;
        self.lua.set_app_data(UsesResp3(false));
        c.data.begin();
        let result = self.call(c, call, script, is_read_only);
        c.db = db;
        c.reply = outer;
        self.lua.remove_global_hook();
        let result = match result {
            Ok((true, value)) => ResultWriter::new(&self.lua, &mut c.reply).write(&value, 0),
            Ok((false, error)) => {
                let is_stopped =
                    is_out_of_memory(&format!("{error:?}")) || check_time(&self.lua).is_err();
                Err(ResultError { error: failure(&error, &call.sha), is_stopped })
            }
            Err(error) => Err(error.into()),
        };
        // As in Redis, what a script has written before an error stays. But if it was stopped, nothing does.
        c.data.end(!result.as_ref().is_err_and(|failed| failed.is_stopped));
        result.map_err(|failed| failed.error)
    }

    fn call(
        &self,
        c: &mut Context<'_>,
        call: &Call<'_>,
        script: &Function,
        is_read_only: bool,
    ) -> mlua::Result<(bool, Value)> {
        let strings = |all: &[&[u8]]| {
            let strings = all.iter().map(|text| self.lua.create_string(text));
            self.lua.create_sequence_from(strings.collect::<mlua::Result<Vec<_>>>()?)
        };
        let (keys, arguments) = (strings(call.keys)?, strings(call.arguments)?);
        limit_time(&self.lua, deadline(c))?;
        let c = RefCell::new(c);
        self.lua.scope(|scope| {
            let execute = scope.create_function_mut(|lua, arguments: MultiValue| {
                let mut c = c.borrow_mut();
                execute(lua, &mut c, &arguments, is_read_only)
            })?;
            self.run.call((execute, keys, arguments, script))
        })
    }
}

/// When the scripts of this program are stopped.
fn deadline(c: &mut Context<'_>) -> Instant {
    *c.scripts_end.get_or_insert_with(|| Instant::now() + MAX_TIME)
}

/// Carries out a command that a script has called. An error is a table with the field `err`.
fn execute(
    lua: &Lua,
    c: &mut Context<'_>,
    arguments: &MultiValue,
    is_read_only: bool,
) -> mlua::Result<Value> {
    let refused = |text: &str| {
        let error = lua.create_table()?;
        error.raw_set("err", text)?;
        Ok(Value::Table(error))
    };
    check_time(lua)?;
    let strings = arguments.iter().filter_map(Value::as_string);
    check_size(strings.map(|text| text.as_bytes().len()).fold(0, usize::saturating_add))?;
    let mut texts = Vec::with_capacity(arguments.len());
    for argument in arguments {
        texts.push(match argument {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Integer(number) => number.to_string().into_bytes(),
            Value::Number(number) => values::number_text(*number).into_bytes(),
            _ => return refused("ERR Lua redis lib command arguments must be strings or integers"),
        });
    }
    let Some(name) = texts.first() else {
        return refused("ERR Please specify at least one argument for this redis.call() call");
    };
    let Some(command) = Command::find(name) else {
        return refused("ERR Unknown Redis command called from script");
    };
    if command.has(Flags::NO_SCRIPT) {
        return refused("ERR This Redis command is not allowed from script");
    }
    if check_arity(command, texts.len()).is_err() {
        return refused("ERR Wrong number of args calling Redis command from script");
    }
    if is_read_only && command.has(Flags::WRITES) {
        return refused("ERR Write commands are not allowed from read-only scripts.");
    }
    let slices: Vec<&[u8]> = texts.iter().map(Vec::as_slice).collect();
    c.reply.bytes.clear();
    c.reply.is_resp3 = UsesResp3::of(lua).0;
    c.execute(command, &slices).ok();
    let (value, _) = values::to_lua(lua, &c.reply.bytes)?;
    Ok(value)
}

/// What the client is told of an error that ended a script.
fn failure(error: &Value, sha: &str) -> CommandError {
    let text = match error {
        Value::Table(table) => match table.raw_get::<Value>("err") {
            Ok(Value::String(text)) => text.to_string_lossy(),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(text) => format!("ERR {}", text.to_string_lossy()),
        Value::Error(error) => format!("ERR {}", one_line(&error.to_string())),
        other => format!("ERR {other:?}"),
    };
    let line = text.split("user_script:").nth(1).and_then(|rest| rest.split(':').next());
    let line = line.filter(|line| line.parse::<u32>().is_ok()).unwrap_or("1").to_owned();
    format!("{text} script: {sha}, on @user_script:{line}.").into()
}

fn is_out_of_memory(error: &str) -> bool {
    error.contains("not enough memory") || error.contains("MemoryError")
}

/// Errors of Lua have a stack trace behind their first line.
pub(super) fn one_line(text: &str) -> String {
    let text = text.strip_prefix("runtime error: ").unwrap_or(text);
    text.lines().next().unwrap_or_default().to_owned()
}
