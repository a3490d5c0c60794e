//! `Scripts`: runs scripts and functions, and remembers scripts by their hash.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::time::Instant;

use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::adapters::resp::commands::command::{Command, Flags, Run};
use crate::adapters::resp::commands::context::{Context, check_arity, refused};
use crate::adapters::resp::commands::permissions::check_access;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::server::shared::{SCRIPT_RUN, encode_texts};

use super::library::{Catalog, CatalogCache, FunctionInfo, Library};
use super::limits::{MAX_MEMORY, MAX_TIME, build_values, check_size, check_time, limit_time};
use super::patterns::{search, search_text};
use super::sources::{KEPT_SCRIPTS, Sources};
use super::values::{ResultError, ResultWriter, UsesResp3};
use super::{bits, json, msgpack, pack, values};

/// How much of each argument of `redis.log` is logged.
const LOGGED_BYTES: usize = 1_024;

/// Errors of scripts are cut off at this length.
const ERROR_BYTES: usize = 16 * 1_024;

/// How long the names and descriptions of the functions in a library may be together.
const DESCRIBED_BYTES: usize = 1 << 20;

/// The version of Redis that scripts and clients are told.
pub(crate) const REDIS_VERSION: &str = "7.4.1";
const REDIS_VERSION_NUMBER: u32 = 0x0007_0401;

#[derive(Default)]
pub(crate) struct Scripts {
    /// Never held while a script runs.
    pub(crate) sources: Mutex<Sources>,
    pub(crate) catalog: CatalogCache,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    engine: Option<Engine>,
    /// By hash. Not a `Function`, because Rust can refer to only 8,000 values of Lua directly.
    compiled: HashMap<String, RegistryKey>,
    /// The functions that libraries have registered, by the hash of their code. A library that is missing here runs again.
    registered: HashMap<String, RegistryKey>,
}

struct Engine {
    lua: Lua,
    compile: Function,
    run: Function,
    register: Function,
}

/// How a script or a function is called.
pub(crate) struct Call<'a> {
    /// The hash of the script, or the name of the function.
    pub(crate) name: &'a str,
    pub(crate) is_function: bool,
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

    /// Keeps scripts as if they had been run.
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

    /// Runs a script and writes its result. There is no `source` if the client has sent only the hash.
    pub(crate) fn run(
        &self,
        c: &mut Context<'_>,
        call: &Call<'_>,
        source: Option<&[u8]>,
    ) -> Result<(), CommandError> {
        let known = self.sources.lock().get(call.name);
        let source = known.as_deref().or(source);
        let source =
            source.ok_or(CommandError::new("NOSCRIPT No matching script. Please use EVAL."))?;
        let mut state = self.state.lock();
        let result = state.compile(call.name, source, deadline(c)).and_then(|script| {
            if known.is_none() && self.sources.lock().insert(call.name, source, false) {
                c.data.publish(encode_texts(&[SCRIPT_RUN, source]));
            }
            let is_read_only = call.is_read_only || Shebang::of(source)?.is_read_only;
            state.engine()?.run(c, call, &script, is_read_only)
        });
        state.free_memory(&self.sources);
        result
    }

    /// Runs the code of a library, to find out which functions it has.
    pub(crate) fn register(
        &self,
        c: &mut Context<'_>,
        name: &str,
        code: &[u8],
    ) -> Result<Library, CommandError> {
        let (mut state, sha) = (self.state.lock(), sha1(code));
        let functions = state.register(&sha, code, deadline(c));
        let functions = functions.and_then(|it| describe(&it).map_err(|it| not_registered(&it)));
        state.free_memory(&self.sources);
        let functions = Some(functions?).filter(|functions| !functions.is_empty());
        let functions = functions.ok_or(CommandError::new("ERR No functions registered"))?;
        Ok(Library { name: name.to_owned(), sha, functions })
    }

    /// Runs a function of a library and writes its result.
    pub(crate) fn run_function(
        &self,
        c: &mut Context<'_>,
        call: &Call<'_>,
        catalog: &Catalog,
        library: &Library,
    ) -> Result<(), CommandError> {
        let mut state = self.state.lock();
        let known = state.engine.as_ref().zip(state.registered.get(&library.sha));
        let functions = match known.and_then(|(engine, it)| engine.lua.registry_value(it).ok()) {
            Some(functions) => Ok(functions),
            None => state.register(&library.sha, &catalog.code(library), deadline(c)),
        };
        let result = functions.and_then(|functions| {
            let function = functions.raw_get::<Table>(call.name.to_ascii_lowercase());
            let callback = function.and_then(|function| function.raw_get("callback"));
            let callback = callback.map_err(|error| not_registered(&error))?;
            state.engine()?.run(c, call, &callback, call.is_read_only)
        });
        state.free_memory(&self.sources);
        result
    }
}

impl State {
    fn engine(&mut self) -> Result<&Engine, CommandError> {
        let failed = |error| CommandError::from(format!("ERR Lua does not start: {error}"));
        match &mut self.engine {
            Some(engine) => Ok(engine),
            none => Ok(none.insert(Engine::new().map_err(failed)?)),
        }
    }

    /// Compiles a script, unless it has been compiled.
    fn compile(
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
    fn register(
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

    /// Leaves at least three quarters of the memory to the next script. If compiled scripts take more, Lua starts again.
    fn free_memory(&mut self, sources: &Mutex<Sources>) {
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
            // Scripts log what users have in their keys and values, so nobody sees it by default.
            tracing::debug!(level, text, "script");
            Ok(())
        };
        ours.raw_set("log", lua.create_function(log)?)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (compile, run, register) = prelude.call(ours)?;
        Ok(Self { lua, compile, run, register })
    }

    fn compile(&self, source: &[u8], name: &str, deadline: Instant) -> mlua::Result<Function> {
        // A comment instead of the first line, so that line numbers stay.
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

    fn run(
        &self,
        c: &mut Context<'_>,
        call: &Call<'_>,
        script: &Function,
        is_read_only: bool,
    ) -> Result<(), CommandError> {
        let inner = Reply::new(&c.server.reply_budget, false);
        let outer = std::mem::replace(&mut c.reply, inner);
        let db = c.db;
        self.lua.set_app_data(UsesResp3(false));
        c.data.begin();
        let result = self.call(c, call, script, is_read_only);
        c.db = db;
        c.reply = outer;
        self.lua.remove_global_hook();
        let result = match result {
            Ok((true, value)) => build_values(&self.lua, 0, || {
                ResultWriter::new(&self.lua, &mut c.reply).write(&value, 0)
            }),
            Ok((false, error)) => {
                let error = failure(&error, call);
                let is_stopped =
                    c.lacked_room || is_out_of_memory(&error.0) || check_time(&self.lua).is_err();
                Err(ResultError { error, is_stopped })
            }
            Err(error) => Err(error.into()),
        };
        // As in Redis, what a script has written before an error stays. But if it was stopped, nothing does.
        let is_stopped = result.as_ref().is_err_and(|failed| failed.is_stopped);
        c.data.end(!is_stopped && c.reply.reserve(0));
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
            let table = self.lua.create_table_with_capacity(all.len(), 0)?;
            for texts in all.chunks(16) {
                // Strings with the same hash make Lua slow.
                check_time(&self.lua)?;
                texts.iter().try_for_each(|text| table.raw_push(self.lua.create_string(text)?))?;
            }
            Ok::<_, mlua::Error>(table)
        };
        limit_time(&self.lua, deadline(c))?;
        let [keys, arguments] = [call.keys, call.arguments].map(|all| {
            build_values(&self.lua, all.iter().map(|text| text.len() + 1).sum(), || strings(all))
        });
        let (keys, arguments) = (keys?, arguments?);
        let c = RefCell::new(c);
        self.lua.scope(|scope| {
            let execute = scope.create_function(
                |lua, (is_check, count, arguments): (bool, usize, Table)| {
                    let mut c = c.try_borrow_mut().map_err(mlua::Error::runtime)?;
                    execute(lua, &mut c, &arguments, count, is_check, is_read_only)
                },
            )?;
            self.run.call((execute, keys, arguments, script, call.is_function))
        })
    }
}

/// Copies the names, descriptions and flags of registered functions out of Lua.
fn describe(functions: &Table) -> mlua::Result<BTreeMap<String, FunctionInfo>> {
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

fn not_registered(error: &mlua::Error) -> CommandError {
    format!("ERR Error registering functions: ERR {}", one_line(&error.to_string())).into()
}

/// When the scripts of this program are stopped.
fn deadline(c: &mut Context<'_>) -> Instant {
    *c.scripts_end.get_or_insert_with(|| Instant::now() + MAX_TIME)
}

/// Executes a command that a script has called. With `is_check`, it only returns whether the client's token allows it. An error
/// is a table with the field `err`, and `true`.
fn execute(
    lua: &Lua,
    c: &mut Context<'_>,
    arguments: &Table,
    count: usize,
    is_check: bool,
    is_read_only: bool,
) -> mlua::Result<(Value, bool)> {
    let error = |text: &str| {
        let error = lua.create_table()?;
        error.raw_set("err", text)?;
        Ok((Value::Table(error), true))
    };
    let (mut texts, mut places) = (Vec::with_capacity(256), Vec::with_capacity(count));
    arguments.for_each_value(|argument: Value| {
        let begun = texts.len();
        match argument {
            Value::String(text) => {
                let text = text.as_bytes();
                check_size(begun + text.len())?;
                texts.extend_from_slice(&text);
            }
            Value::Integer(number) => texts.extend(number.to_string().bytes()),
            Value::Number(number) => texts.extend(values::number_text(number).bytes()),
            _ => return Ok(()),
        }
        places.push(begun..texts.len());
        Ok(())
    })?;
    if places.len() < count {
        return error("ERR Lua redis lib command arguments must be strings or integers");
    }
    let slices: Vec<&[u8]> = places.into_iter().filter_map(|place| texts.get(place)).collect();
    let Some(name) = slices.first() else {
        return error("ERR Please specify at least one argument for this redis.call() call");
    };
    let Some(command) = Command::find(name) else {
        if is_check {
            return error("ERR Invalid command passed to redis.acl_check_cmd()");
        }
        let name = String::from_utf8_lossy(name.get(..128).unwrap_or(name));
        return error(&format!("ERR Unknown Redis command called from script: '{name}'"));
    };
    if is_check {
        return Ok((Value::Boolean(check_access(c.access, command, &slices).is_ok()), false));
    }
    if let Err(refusal) = check_callable(command, slices.len(), is_read_only) {
        return error(&refusal.0);
    }
    c.reply.truncate(0);
    c.reply.is_resp3 = UsesResp3::of(lua).0;
    let is_error = c.execute(command, &slices).is_err();
    Ok((
        build_values(lua, c.reply.bytes.len(), || values::to_lua(lua, &c.reply.bytes))?.0,
        is_error,
    ))
}

/// Checks whether a script may call this command. The errors begin like those of Redis.
fn check_callable(
    command: &Command,
    arguments: usize,
    is_read_only: bool,
) -> Result<(), CommandError> {
    let name = command.name;
    if let Run::Refused(reason) = command.run {
        return Err(refused(name, reason));
    }
    if !command.works_in_scripts() {
        let reason = match command.group {
            "scripting" => "scripts cannot run or manage scripts",
            "transactions" => "a script is a transaction already",
            _ => "it concerns a connection or one node; send it directly",
        };
        let text = format!("ERR This Redis command is not allowed from script: '{name}': {reason}");
        return Err(text.into());
    }
    if check_arity(command, arguments).is_err() {
        let text = format!("ERR Wrong number of args calling Redis command from script: '{name}'");
        return Err(text.into());
    }
    if is_read_only && command.has(Flags::WRITES) {
        // Scripts compare this text, so it cannot name the command.
        return Err(CommandError::new(
            "ERR Write commands are not allowed from read-only scripts.",
        ));
    }
    Ok(())
}

/// What the client is told of an error that ended a script.
fn failure(error: &Value, call: &Call<'_>) -> CommandError {
    let text = match error {
        Value::Table(table) => match table.raw_get::<Value>("err") {
            Ok(Value::String(text)) => shortened(&text),
            _ => "ERR unknown error".to_owned(),
        },
        Value::String(text) => format!("ERR {}", shortened(text)),
        Value::Error(error) => format!("ERR {}", one_line(&error.to_string())),
        Value::Integer(number) => format!("ERR {number}"),
        Value::Number(number) => format!("ERR {number}"),
        other => format!("ERR the script raised a value of type {}", other.type_name()),
    };
    let chunk = if call.is_function { "user_function:" } else { "user_script:" };
    let line = text.split(chunk).nth(1).and_then(|rest| rest.split(':').next());
    let of_command = error.as_table().and_then(|table| table.raw_get::<u32>("line").ok());
    let line = of_command.or_else(|| line?.parse().ok()).unwrap_or(1);
    format!("{text} script: {}, on @{chunk}{line}.", call.name).into()
}

/// The line of the script that has called `redis.call`. `None` if it was called from a library.
#[expect(clippy::redundant_closure_for_method_calls, reason = "the method is not general enough")]
fn current_line(lua: &Lua) -> Option<usize> {
    lua.inspect_stack(2, |caller| caller.current_line()).flatten()
}

/// The text of an error or a status.
pub(super) fn shortened(text: &mlua::LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(bytes.get(..ERROR_BYTES).unwrap_or(&bytes)).into_owned()
}

fn is_out_of_memory(error: &str) -> bool {
    error.contains("not enough memory")
}

/// Errors of Lua have a stack trace behind their first line.
pub(super) fn one_line(text: &str) -> String {
    let text = text.strip_prefix("runtime error: ").unwrap_or(text);
    text.lines().next().unwrap_or_default().chars().take(ERROR_BYTES).collect()
}
