//! Runs a script or a function for a client, and the commands that it calls.

use std::cell::RefCell;
use std::time::Instant;

use mlua::{Function, Lua, Table, Value};

use crate::execution::context::{Context, refused};
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::{SCRIPT_RUN, encode_texts};
use crate::table::command::{Command, Run, check_arity};
use crate::table::flags::Flags;
use crate::table::permissions::check_access;

use super::engine::{Engine, Scripts, Shebang, describe, not_registered, sha1};
use super::library::{Catalog, Library};
use super::limits::{MAX_TIME, build_values, check_size, check_time, limit_time};
use super::values;
use super::values::{ResultError, ResultWriter, UsesResp3, one_line, shortened};

/// How a script or a function is called.
pub(crate) struct ScriptCall<'a> {
    /// The hash of the script, or the name of the function.
    pub(crate) name: &'a str,
    pub(crate) is_function: bool,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) arguments: &'a [&'a [u8]],
    pub(crate) is_read_only: bool,
}

impl Scripts {
    /// Runs a script and writes its result. `source` is `None` if the client sent only the hash.
    pub(crate) fn run(
        &self,
        ctx: &mut Context<'_>,
        call: &ScriptCall<'_>,
        source: Option<&[u8]>,
    ) -> Result<(), CommandError> {
        let known = self.sources.lock().get(call.name);
        let source = known.as_deref().or(source);
        let source =
            source.ok_or(CommandError::new("NOSCRIPT No matching script. Please use EVAL."))?;
        let mut state = self.state.lock();
        let result = state.compile(call.name, source, deadline(ctx)).and_then(|script| {
            if known.is_none() && self.sources.lock().insert(call.name, source, false) {
                ctx.data.publish(encode_texts(&[SCRIPT_RUN, source]));
            }
            let is_read_only = call.is_read_only || Shebang::of(source)?.is_read_only;
            state.engine()?.run(ctx, call, &script, is_read_only)
        });
        state.free_memory(&self.sources);
        result
    }

    /// Runs the code of a library, to find out which functions it has.
    pub(crate) fn register(
        &self,
        ctx: &mut Context<'_>,
        name: &str,
        code: &[u8],
    ) -> Result<Library, CommandError> {
        let (mut state, sha) = (self.state.lock(), sha1(code));
        let functions = state.register(&sha, code, deadline(ctx));
        let functions = functions.and_then(|it| describe(&it).map_err(|it| not_registered(&it)));
        state.free_memory(&self.sources);
        let functions = Some(functions?).filter(|functions| !functions.is_empty());
        let functions = functions.ok_or(CommandError::new("ERR No functions registered"))?;
        Ok(Library { name: name.to_owned(), sha, functions })
    }

    /// Runs a function of a library and writes its result.
    pub(crate) fn run_function(
        &self,
        ctx: &mut Context<'_>,
        call: &ScriptCall<'_>,
        catalog: &Catalog,
        library: &Library,
    ) -> Result<(), CommandError> {
        let mut state = self.state.lock();
        let known = state.engine.as_ref().zip(state.registered.get(&library.sha));
        let functions = match known.and_then(|(engine, it)| engine.lua.registry_value(it).ok()) {
            Some(functions) => Ok(functions),
            None => state.register(&library.sha, &catalog.code(library), deadline(ctx)),
        };
        let result = functions.and_then(|functions| {
            let function = functions.raw_get::<Table>(call.name.to_ascii_lowercase());
            let callback = function.and_then(|function| function.raw_get("callback"));
            let callback = callback.map_err(|error| not_registered(&error))?;
            state.engine()?.run(ctx, call, &callback, call.is_read_only)
        });
        state.free_memory(&self.sources);
        result
    }
}

impl Engine {
    fn run(
        &self,
        ctx: &mut Context<'_>,
        call: &ScriptCall<'_>,
        script: &Function,
        is_read_only: bool,
    ) -> Result<(), CommandError> {
        let inner = Reply::new(&ctx.server.reply_budget, false);
        let outer = std::mem::replace(&mut ctx.reply, inner);
        let db = ctx.db;
        self.lua.set_app_data(UsesResp3(false));
        ctx.data.begin();
        let result = self.call(ctx, call, script, is_read_only);
        ctx.db = db;
        ctx.reply = outer;
        self.lua.remove_global_hook();
        let result = match result {
            Ok((true, value)) => build_values(&self.lua, 0, || {
                ResultWriter::new(&self.lua, &mut ctx.reply).write(&value, 0)
            }),
            Ok((false, error)) => {
                let error = failure(&error, call);
                let is_stopped = ctx.reply_did_not_fit
                    || is_out_of_memory(&error.0)
                    || check_time(&self.lua).is_err();
                Err(ResultError { error, is_stopped })
            }
            Err(error) => Err(error.into()),
        };
        // As in Redis, writes before an error are kept. But a script that exceeded a limit is rolled back.
        let is_stopped = result.as_ref().is_err_and(|failed| failed.is_stopped);
        ctx.data.end(!is_stopped && ctx.reply.reserve(0));
        result.map_err(|failed| failed.error)
    }

    fn call(
        &self,
        ctx: &mut Context<'_>,
        call: &ScriptCall<'_>,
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
        limit_time(&self.lua, deadline(ctx))?;
        let [keys, arguments] = [call.keys, call.arguments].map(|all| {
            build_values(&self.lua, all.iter().map(|text| text.len() + 1).sum(), || strings(all))
        });
        let (keys, arguments) = (keys?, arguments?);
        let ctx = RefCell::new(ctx);
        self.lua.scope(|scope| {
            let execute = scope.create_function(
                |lua, (is_check, count, arguments): (bool, usize, Table)| {
                    let mut ctx = ctx.try_borrow_mut().map_err(mlua::Error::runtime)?;
                    execute(lua, &mut ctx, &arguments, count, is_check, is_read_only)
                },
            )?;
            self.run.call((execute, keys, arguments, script, call.is_function))
        })
    }
}

/// Returns the deadline for the scripts of this batch. The first call sets it.
fn deadline(ctx: &mut Context<'_>) -> Instant {
    *ctx.scripts_end.get_or_insert_with(|| Instant::now() + MAX_TIME)
}

/// Executes a command that a script has called. With `is_check`, only returns whether the client's token allows
/// it. On an error, returns a table with the field `err`, and `true`.
fn execute(
    lua: &Lua,
    ctx: &mut Context<'_>,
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
        return Ok((Value::Boolean(check_access(ctx.access, command, &slices).is_ok()), false));
    }
    if let Err(refusal) = check_callable(command, slices.len(), is_read_only) {
        return error(&refusal.0);
    }
    ctx.reply.truncate(0);
    ctx.reply.is_resp3 = UsesResp3::of(lua).0;
    let is_error = ctx.execute(command, &slices).is_err();
    Ok((
        build_values(lua, ctx.reply.bytes.len(), || values::to_lua(lua, &ctx.reply.bytes))?,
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

/// Converts the Lua error that ended a script to the error reply for the client.
fn failure(error: &Value, call: &ScriptCall<'_>) -> CommandError {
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

fn is_out_of_memory(error: &str) -> bool {
    error.contains("not enough memory")
}
