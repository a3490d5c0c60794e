//! `Scripts`: runs scripts and functions, and remembers scripts by their hash.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::time::Instant;

use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::protocol::reply::CommandError;

use super::library::{CatalogCache, FunctionInfo};
use super::limits::{MAX_MEMORY, MAX_TIME, check_size, check_time, limit_time};
use super::patterns::{search, search_text};
use super::sources::{KEPT_SCRIPTS, Sources};
use super::values::{UsesResp3, one_line};
use super::{bits, json, msgpack, pack};

/// How much of each argument of `redis.log` is logged.
const LOGGED_BYTES: usize = 1_024;

/// The limit on the total size of the function names and descriptions in a library.
const DESCRIBED_BYTES: usize = 1 << 20;

/// The Redis version that is reported to scripts and clients.
pub(crate) const REDIS_VERSION: &str = "7.4.1";
const REDIS_VERSION_NUMBER: u32 = 0x0007_0401;

#[derive(Default)]
pub(crate) struct Scripts {
    /// The source code of the known scripts. The lock is never held while a script runs.
    pub(crate) sources: Mutex<Sources>,
    pub(crate) catalog: CatalogCache,
    pub(crate) state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) engine: Option<Engine>,
    /// Compiled scripts by hash. Not a `Function`, because Rust can refer to only 8,000 Lua values directly.
    compiled: HashMap<String, RegistryKey>,
    /// The functions that libraries have registered, by the hash of their code. A library that is missing here runs again.
    pub(crate) registered: HashMap<String, RegistryKey>,
}

pub(crate) struct Engine {
    pub(crate) lua: Lua,
    pub(crate) compile: Function,
    pub(crate) run: Function,
    pub(crate) register: Function,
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
        let (mut state, sha) = (self.state.lock(), sha1(source));
        let compiled = state.compile(&sha, source, Instant::now() + MAX_TIME).map(drop);
        state.free_memory(&self.sources);
        compiled?;
        if !self.sources.lock().insert(&sha, source, true) {
            return Err(CommandError::new(
                "OOM the loaded scripts exceed 64 MiB; pass values as arguments instead of loading a script for each, and call SCRIPT FLUSH",
            ));
        }
        Ok(sha)
    }

    /// Caches scripts as if they had been run, so they may be evicted later.
    pub(crate) fn remember(&self, sources: &[impl AsRef<[u8]>]) {
        for source in sources.iter().map(AsRef::as_ref) {
            let sha = sha1(source);
            self.sources.lock().insert(&sha, source, false);
        }
    }

    pub(crate) fn knows(&self, sha: &str) -> bool {
        self.sources.lock().get(sha).is_some()
    }

    pub(crate) fn count(&self) -> usize {
        self.sources.lock().count()
    }

    pub(crate) fn flush(&self) {
        *self.sources.lock() = Sources::default();
        *self.state.lock() = State::default();
    }
}

impl State {
    pub(crate) fn engine(&mut self) -> Result<&Engine, CommandError> {
        let failed = |error| CommandError::from(format!("ERR Lua does not start: {error}"));
        match &mut self.engine {
            Some(engine) => Ok(engine),
            none => Ok(none.insert(Engine::new().map_err(failed)?)),
        }
    }

    /// Compiles a script, or returns the cached result.
    pub(crate) fn compile(
        &mut self,
        sha: &str,
        source: &[u8],
        deadline: Instant,
    ) -> Result<Function, CommandError> {
        let failed = |error: mlua::Error| {
            let text = one_line(&error.to_string());
            CommandError::from(format!("ERR Error compiling script (new function): {text}"))
        };
        if let Some(compiled) = self.compiled.get(sha)
            && let Some(engine) = &self.engine
        {
            return engine.lua.registry_value(compiled).map_err(failed);
        }
        Shebang::of(source)?;
        let engine = self.engine()?;
        let compiled = engine.compile(source, "@user_script", deadline).map_err(failed)?;
        let kept = engine.lua.create_registry_value(&compiled).map_err(failed)?;
        self.compiled.insert(sha.to_owned(), kept);
        Ok(compiled)
    }

    /// Runs the code of a library. Returns its functions by their names in lower case.
    pub(crate) fn register(
        &mut self,
        sha: &str,
        code: &[u8],
        deadline: Instant,
    ) -> Result<Table, CommandError> {
        let engine = self.engine()?;
        let compiled = engine.compile(code, "@user_function", deadline).map_err(|error| {
            format!("ERR Error compiling function: {}", one_line(&error.to_string()))
        })?;
        let functions = limit_time(&engine.lua, deadline)
            .and_then(|()| engine.register.call::<Table>(compiled));
        engine.lua.remove_global_hook();
        check_time(&engine.lua).map_err(|_| CommandError::new("ERR FUNCTION LOAD timeout"))?;
        let kept = functions.and_then(|it| Ok((engine.lua.create_registry_value(&it)?, it)));
        let (kept, functions) = kept.map_err(|error| not_registered(&error))?;
        self.registered.insert(sha.to_owned(), kept);
        Ok(functions)
    }

    /// Frees memory, so that the next script has at least three quarters of the limit. Restarts Lua if the compiled
    /// scripts use too much.
    pub(crate) fn free_memory(&mut self, sources: &Mutex<Sources>) {
        if self.compiled.len() > KEPT_SCRIPTS {
            let sources = sources.lock();
            if self.compiled.len() > sources.count() + KEPT_SCRIPTS {
                self.compiled.retain(|sha, _| sources.get(sha).is_some());
            }
        }
        let Some(Engine { lua, .. }) = &self.engine else { return };
        if lua.used_memory() > MAX_MEMORY / 4
            && (lua.gc_collect().is_err() || lua.used_memory() > MAX_MEMORY / 5)
        {
            *self = Self::default();
        }
    }
}

/// The flags in the first line of a script, such as `#!lua flags=no-writes`.
pub(crate) struct Shebang {
    pub(crate) is_read_only: bool,
}

impl Shebang {
    pub(crate) fn of(source: &[u8]) -> Result<Self, CommandError> {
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
    pub(crate) fn new() -> mlua::Result<Self> {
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
        let sha1hex = |_: &Lua, text: mlua::LuaString| Ok(sha1(&text.as_bytes()));
        ours.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
        ours.raw_set("search", lua.create_function(search)?)?;
        ours.raw_set("search_text", lua.create_function(search_text)?)?;
        ours.raw_set("check_size", lua.create_function(|_, bytes| check_size(bytes))?)?;
        let error_text =
            |_: &Lua, error: Value| Ok(error.as_error().map(|error| one_line(&error.to_string())));
        ours.raw_set("current_line", lua.create_function(|lua, ()| Ok(current_line(lua)))?)?;
        ours.raw_set("error_text", lua.create_function(error_text)?)?;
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
            // Scripts may log keys and values of users, so this is hidden by default.
            tracing::debug!(level, text, "script");
            Ok(())
        };
        ours.raw_set("log", lua.create_function(log)?)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (compile, run, register) = prelude.call(ours)?;
        Ok(Self { lua, compile, run, register })
    }

    pub(crate) fn compile(
        &self,
        source: &[u8],
        name: &str,
        deadline: Instant,
    ) -> mlua::Result<Function> {
        // Turn the shebang line into a comment, so that line numbers do not change.
        let comment: &[u8] = if source.starts_with(b"#!") { b"--" } else { b"" };
        let text = self.lua.create_string([comment, source].concat())?;
        limit_time(&self.lua, deadline)?;
        let compiled = self.compile.call::<(Option<Function>, Value)>((text, name));
        self.lua.remove_global_hook();
        match compiled? {
            (Some(compiled), _) => Ok(compiled),
            (None, reason) => Err(mlua::Error::runtime(reason.to_string()?)),
        }
    }
}

/// Copies the names, descriptions and flags of registered functions out of Lua.
pub(crate) fn describe(functions: &Table) -> mlua::Result<BTreeMap<String, FunctionInfo>> {
    let (mut described, mut bytes) = (BTreeMap::new(), 0);
    functions.for_each(|key: String, function: Table| {
        let description: Option<mlua::LuaString> = function.raw_get("description")?;
        bytes += key.len() + description.as_ref().map_or(0, |text| text.as_bytes().len());
        if bytes > DESCRIBED_BYTES {
            return Err(mlua::Error::runtime("the names and descriptions exceed 1 MiB"));
        }
        let description = description.map(|text| text.to_string_lossy());
        let (name, flags) = (function.raw_get("name")?, function.raw_get("flags")?);
        described.insert(key, FunctionInfo { name, description, flags });
        Ok(())
    })?;
    Ok(described)
}

pub(crate) fn not_registered(error: &mlua::Error) -> CommandError {
    format!("ERR Error registering functions: ERR {}", one_line(&error.to_string())).into()
}

/// The line of the script that has called `redis.call`. `None` if it was called from a library.
#[expect(clippy::redundant_closure_for_method_calls, reason = "the method is not general enough")]
pub(crate) fn current_line(lua: &Lua) -> Option<usize> {
    lua.inspect_stack(2, |caller| caller.current_line()).flatten()
}
