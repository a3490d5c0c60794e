-- What scripts see of Lua. Everything they can reach is the same for all of them, so nothing of it can be changed.
-- Returns three functions: they compile a script, run a script or a function, and run the code of a library.
--
-- Lua 5.1.5 gets no fixes any more. This file keeps scripts away from its known faults; SECURITY.md lists them.

local libraries = ...
local error, math, pcall, rawset, select, setmetatable = error, math, pcall, rawset, select, setmetatable
local tonumber, tostring, type = tonumber, tostring, type
local protected = {}

-- Lua refuses an allocation without collecting garbage first, and its small steps fall behind long strings. So each
-- collection runs to its end.
collectgarbage('setstepmul', 0)

-- Runs a command, or only checks whether the client may. Set while a script runs.
local command

local function refuse()
    error('Attempt to modify a readonly table', 2)
end

local function readonly(content)
    local proxy = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
    protected[proxy] = true
    return proxy
end

-- The library of Lua matches patterns without limits. Methods of strings use these functions, too.
local search, find, rep, sub, concat = libraries.search, string.find, string.rep, string.sub, table.concat

local function text_of(value)
    return type(value) == 'number' and tostring(value) or value
end

local function begin_of(text, from)
    from = from or 1
    if from < 0 then
        from = #text + from + 1
    end
    return math.min(math.max(from, 1), #text + 1)
end

local function captured(text, first, last, ...)
    if first == nil then
        return nil
    end
    if select('#', ...) == 0 then
        return sub(text, first, last)
    end
    return ...
end

function string.find(text, pattern, from, is_plain)
    text, pattern = text_of(text), text_of(pattern)
    from = begin_of(text, from)
    if is_plain or not find(pattern, '[%^%$%*%+%?%.%(%[%%%-]') then
        return libraries.search_text(text, pattern, from)
    end
    return search(text, pattern, from, false)
end

function string.match(text, pattern, from)
    text = text_of(text)
    return captured(text, search(text, pattern, begin_of(text, from), false))
end

function string.gmatch(text, pattern)
    text = text_of(text)
    local at = 1
    local function step(first, last, ...)
        at = first == nil and #text + 2 or math.max(last, first) + 1
        return captured(text, first, last, ...)
    end
    return function()
        if at <= #text + 1 then
            return step(search(text, pattern, at, true))
        end
    end
end

-- Puts captures into the text that takes the place of a match.
local function expand(by, whole, ...)
    local captures, parts, at = { ... }, {}, 1
    local place = find(by, '%', 1, true)
    while place do
        parts[#parts + 1] = sub(by, at, place - 1)
        local char = sub(by, place + 1, place + 1)
        local number = tonumber(char)
        if number == 0 or (number == 1 and #captures == 0) then
            parts[#parts + 1] = whole
        elseif number and captures[number] == nil then
            error('invalid capture index', 0)
        else
            parts[#parts + 1] = number and captures[number] or char
        end
        at = place + 2
        place = find(by, '%', at, true)
    end
    return concat(parts) .. sub(by, at)
end

function string.gsub(text, pattern, by, limit)
    text, pattern, by = text_of(text), text_of(pattern), text_of(by)
    local kind = type(by)
    if kind ~= 'string' and kind ~= 'table' and kind ~= 'function' then
        error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
    end
    local is_bound, parts, count, at = sub(pattern, 1, 1) == '^', {}, 0, 1
    local function replace(first, last, ...)
        if first == nil then
            return false
        end
        local whole, value = sub(text, first, last), nil
        if kind == 'string' then
            value = expand(by, whole, ...)
        elseif kind == 'table' then
            value = by[(captured(text, first, last, ...))]
        else
            value = by(captured(text, first, last, ...))
        end
        value = value or whole
        if type(value) ~= 'string' and type(value) ~= 'number' then
            error('invalid replacement value (a ' .. type(value) .. ')', 0)
        end
        parts[#parts + 1] = sub(text, at, first - 1)
        parts[#parts + 1] = value
        if last < first then
            parts[#parts + 1] = sub(text, first, first)
        end
        count, at = count + 1, math.max(last, first) + 1
        return not is_bound and at <= #text + 1
    end
    while (limit == nil or count < limit) and replace(search(text, pattern, at, false)) do end
    return concat(parts) .. sub(text, at), count
end

-- Repeating an empty text billions of times would take long.
function string.rep(text, count)
    return text == '' and '' or rep(text, count)
end

string.gfind = string.gmatch

-- These functions take any number of arguments. Rust can refer to only 8,000 values of Lua at a time. And one long text can be
-- passed thousands of times, to be converted to a number each time.
local MAX_ARGUMENTS = 7900

local function check_arguments(...)
    if select('#', ...) > MAX_ARGUMENTS then
        error('too many arguments', 3)
    end
    local bytes = 0
    for _, argument in pairs({ ... }) do
        bytes = bytes + (type(argument) == 'string' and #argument or 0)
    end
    libraries.check_size(bytes)
end

-- Errors name a function after the variable that it was called through. So each gets its own.
local function limited(library, name)
    local wrap = assert(loadstring(([[
        local NAME, select, check = ...
        return function(...) if select('#', ...) > 2 then check(...) end return NAME(...) end
    ]]):gsub('NAME', name), '=prelude'))
    library[name] = wrap(library[name], select, check_arguments)
end

for library, names in pairs({
    [math] = { 'max', 'min' },
    [string] = { 'char', 'format' },
    [libraries] = { 'log' },
    [libraries.bit] = { 'band', 'bor', 'bxor' },
    [libraries.cmsgpack] = { 'pack' },
    [libraries.struct] = { 'pack' },
}) do
    for _, name in ipairs(names) do
        limited(library, name)
    end
end

-- Lua does not count the instructions of these functions, so their loops must be short or call a function of ours. A table with
-- gaps can have a length of billions, although only MAX_LENGTH elements fit into the memory.
local MAX_LENGTH = 2 ^ 22
local insert, remove, sort = table.insert, table.remove, table.sort

local function check_changeable(content)
    -- They write without asking the table.
    if protected[content] then
        error('Attempt to modify a readonly table', 2)
    end
    if type(content) == 'table' and #content > MAX_LENGTH then
        error('table is too long', 3)
    end
end

function table.insert(content, ...)
    check_changeable(content)
    local place = select('#', ...) > 1 and tonumber((...))
    if place and not (place >= 0 and place <= MAX_LENGTH) then
        error("bad argument #2 to 'insert' (position out of bounds)", 2)
    end
    return insert(content, ...)
end

function table.remove(content, ...)
    check_changeable(content)
    return remove(content, ...)
end

function table.sort(content, is_less)
    check_changeable(content)
    return sort(content, function(a, b)
        if is_less then
            return is_less(a, b)
        end
        return a < b
    end)
end

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
    REDIS_VERSION = libraries.version, REDIS_VERSION_NUM = libraries.version_number,
    log = libraries.log,
}

function redis.sha1hex(...)
    if select('#', ...) ~= 1 then
        error('wrong number of arguments', 0)
    end
    return libraries.sha1hex(...)
end

function redis.call(...)
    local reply, is_error = command(false, select('#', ...), { ... })
    if is_error then
        reply.line = libraries.current_line()
        error(reply, 0)
    end
    return reply
end

function redis.pcall(...)
    return (command(false, select('#', ...), { ... }))
end

function redis.error_reply(text)
    if type(text) ~= 'string' then
        return { err = 'ERR wrong number or type of arguments' }
    end
    if text:sub(1, 1) == '-' then
        text = text:sub(2)
    end
    if not text:find(' ', 1, true) then
        text = 'ERR ' .. text
    end
    return { err = text }
end

function redis.status_reply(text)
    if type(text) ~= 'string' then
        return { err = 'ERR wrong number or type of arguments' }
    end
    return { ok = text }
end

-- All effects of a script are replicated, and there is no debugger.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end

function redis.setresp(wanted)
    if wanted ~= 2 and wanted ~= 3 then
        error('RESP version must be 2 or 3.', 2)
    end
    libraries.use_resp3(wanted == 3)
end

function redis.acl_check_cmd(...)
    local reply, is_error = command(true, select('#', ...), { ... })
    if is_error then
        error(reply, 0)
    end
    return reply
end

local globals = {
    assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
    rawequal = rawequal, rawget = rawget, select = select, tonumber = tonumber, tostring = tostring,
    type = type, _VERSION = _VERSION,
    string = readonly(string), table = readonly(table), math = readonly(math),
    os = readonly({ clock = os.clock }),
    redis = readonly(redis), cjson = readonly(libraries.cjson), cmsgpack = readonly(libraries.cmsgpack),
    bit = readonly(libraries.bit), struct = readonly(libraries.struct),
}
globals.server = globals.redis
getmetatable('').__metatable = false

-- Errors of functions in Rust are userdata. Scripts expect a text.
local function shown(reason)
    return type(reason) == 'userdata' and libraries.error_text(reason) or reason
end

-- The `pcall` of Lua 5.1 adds its status to the results without making room for it. After many results, that fails an assertion
-- in debug builds. So it only calls these functions, which return one value.
local function first_result(call, ...)
    return (call(...))
end

local function packed(...)
    return { n = select('#', ...), ... }
end

local function all_results(call, ...)
    return packed(call(...))
end

-- What an error begins with if it names the line above as its place.
local PLACE, substring = select(2, pcall(all_results, error, '')), string.sub

local function attempt(...)
    local is_done, result = pcall(all_results, ...)
    if is_done then
        return true, unpack(result, 1, result.n)
    end
    local has_place = type(result) == 'string' and substring(result, 1, #PLACE) == PLACE
    return false, has_place and substring(result, #PLACE + 1) or result
end

-- As in Redis, a script also gets the error of a command as a text.
local function caught(is_done, ...)
    if is_done then
        return true, ...
    end
    local reason = shown((...))
    local text = type(reason) == 'table' and rawget(reason, 'err')
    return false, type(text) == 'string' and text or reason
end

function globals.pcall(...)
    return caught(attempt(...))
end

local function handled(handler, is_done, ...)
    if is_done then
        return true, ...
    end
    return false, shown((select(2, attempt(handler, shown((...))))))
end

-- Lua would call the handler from within the check of the time, where no further checks happen.
function globals.xpcall(call, handler)
    return handled(handler, attempt(call))
end

-- Lua counts the results in 32 bits, which can overflow (CVE-2025-46817). It only gets indexes that are far from that.
local MAX_INDEX, MAX_RESULTS = 2 ^ 29, 8000

local function index_of(value, position)
    local index = tonumber(value)
    if index == nil then
        error("bad argument #" .. position .. " to 'unpack' (number expected, got " .. type(value) .. ')', 3)
    end
    return (math.modf(index))
end

function globals.unpack(list, first, last)
    if type(list) ~= 'table' then
        error("bad argument #1 to 'unpack' (table expected, got " .. type(list) .. ')', 2)
    end
    if first == nil and last == nil then
        -- The count is a length then, so it cannot overflow.
        return unpack(list)
    end
    first, last = first == nil and 1 or index_of(first, 2), last == nil and #list or index_of(last, 3)
    if first > last then
        return
    end
    if not (last - first < MAX_RESULTS) then
        error('too many results to unpack', 2)
    end
    if first > -MAX_INDEX and last < MAX_INDEX then
        return unpack(list, first, last)
    end
    local copy = {}
    for offset = 0, last - first do
        copy[offset + 1] = rawget(list, first + offset)
    end
    return unpack(copy, 1, last - first + 1)
end

-- The other options would apply to later scripts, too.
function globals.collectgarbage(option)
    if option == nil or option == 'collect' or option == 'step' or option == 'count' then
        return collectgarbage(option)
    end
    return 0
end

function globals.rawset(content, key, value)
    if protected[content] then
        refuse()
    end
    return rawset(content, key, value)
end

function globals.setmetatable(content, meta)
    if protected[content] then
        refuse()
    end
    return setmetatable(content, meta)
end

local strict = {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}
setmetatable(globals, strict)

local scope = { __index = globals, __newindex = refuse, __metatable = readonly({}) }
local environment = setmetatable({}, scope)
protected[environment] = true
globals._G = environment

-- Longer names of chunks are cut off in messages anyway.
local MAX_NAME = 100

function globals.loadstring(text, name)
    text, name = text_of(text), text_of(name)
    if type(text) ~= 'string' or (name ~= nil and type(name) ~= 'string') then
        error("bad argument to 'loadstring' (string expected)", 2)
    end
    -- Lua does not check bytecode (CVE-2015-4335).
    if sub(text, 1, 1) == '\27' then
        return nil, 'only text can be loaded'
    end
    -- The parser does not keep its copy of the name from being collected (CVE-2025-49844). It copies up to the first zero
    -- byte, and equal strings are one object. So without zero bytes, the copy is the argument, which stays alive.
    name = sub(name or text, 1, MAX_NAME)
    name = sub(name, 1, (find(name, '\0', 1, true) or 0) - 1)
    -- Compiling can take quadratic time. So Lua gets the text in pieces, and the time is checked after each.
    local given = 0
    local function next_piece()
        given = given + 1024
        return sub(text, given - 1023, given)
    end
    local loaded, reason = load(next_piece, name)
    if not loaded then
        return nil, shown(reason)
    end
    return setfenv(loaded, environment)
end

local function read_all(read)
    local pieces = {}
    for piece in function() return (read()) end do
        if piece == '' then
            break
        elseif type(text_of(piece)) ~= 'string' then
            error('reader function must return a string', 0)
        end
        pieces[#pieces + 1] = piece
    end
    return concat(pieces)
end

-- The text is put together first. So no code of a script runs within the parser, and the memory limits the length of the text.
-- The parser overflows on 2 GiB (CVE-2025-46819).
function globals.load(read, name)
    if type(read) ~= 'function' then
        error("bad argument #1 to 'load' (function expected, got " .. type(read) .. ')', 2)
    end
    local is_read, text = globals.pcall(read_all, read)
    if not is_read then
        return nil, text
    end
    return globals.loadstring(text, name or '=(load)')
end

-- The functions of a library by their names in lower case. Set while its code runs.
local registered

local FLAGS = { 'no-writes', 'allow-oom', 'allow-stale', 'no-cluster', 'allow-cross-slot-keys' }
local NAMED_ARGUMENTS = { function_name = 'string', description = 'string', callback = 'function', flags = 'table' }

local function demand(is_true, reason)
    if not is_true then
        error(reason, 0)
    end
end

-- The arguments of register_function, in either of its forms.
local function named_arguments(...)
    local count, first, second = select('#', ...), ...
    if count == 2 then
        demand(type(text_of(first)) == 'string', 'first argument to redis.register_function must be a string')
        demand(type(second) == 'function', 'second argument to redis.register_function must be a function')
        return { function_name = text_of(first), callback = second }
    end
    demand(count == 1, 'wrong number of arguments to redis.register_function')
    demand(type(first) == 'table',
        'calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).')
    local named = {}
    for key, value in pairs(first) do
        key, value = tostring(key):lower(), text_of(value)
        local wanted = NAMED_ARGUMENTS[key]
        demand(wanted, 'unknown argument given to redis.register_function')
        demand(key ~= 'flags' or type(value) == wanted,
            'flags argument to redis.register_function must be a table representing function flags')
        demand(type(value) == wanted, key .. ' argument given to redis.register_function must be a ' .. wanted)
        named[key] = value
    end
    demand(named.function_name, 'redis.register_function must get a function name argument')
    demand(named.callback, 'redis.register_function must get a callback argument')
    return named
end

local function known_flags(given)
    local unknown, known = {}, {}
    for _, flag in ipairs(given) do
        unknown[tostring(flag):lower()] = true
    end
    for _, flag in ipairs(FLAGS) do
        known[#known + 1], unknown[flag] = unknown[flag] and flag, nil
    end
    demand(next(unknown) == nil, 'unknown flag given')
    return known
end

-- The code of a library sees only this, so it registers the same functions on every node.
local library_redis = {}
for _, name in ipairs({ 'log', 'LOG_DEBUG', 'LOG_VERBOSE', 'LOG_NOTICE', 'LOG_WARNING', 'REDIS_VERSION', 'REDIS_VERSION_NUM' }) do
    library_redis[name] = redis[name]
end

function library_redis.register_function(...)
    demand(registered, 'redis.register_function can only be called on FUNCTION LOAD command')
    local named = named_arguments(...)
    local name, flags = named.function_name, known_flags(named.flags or {})
    demand(name ~= '' and not find(name, '[^%w_]'),
        'Library names can only contain letters, numbers, or underscores(_) and must be at least one character long')
    demand(not registered[name:lower()], 'Function already exists in the library')
    registered[name:lower()] = { name = name, callback = named.callback, description = named.description, flags = flags }
end

local library_globals = setmetatable({ redis = readonly(setmetatable(library_redis, strict)) }, strict)
library_globals.server = library_globals.redis

-- Code that is stopped cannot clean up. So `register` and `run` each begin by setting all that they depend on.
local function register(library)
    scope.__index, registered = library_globals, {}
    local is_done, reason = pcall(first_result, library)
    local functions = registered
    registered = nil
    demand(is_done, reason)
    return functions
end

local function run(execute, keys, arguments, script, is_function)
    command, scope.__index, registered = execute, globals, nil
    local is_done, result
    if is_function then
        globals.KEYS, globals.ARGV = nil, nil
        is_done, result = pcall(first_result, script, keys, arguments)
    else
        globals.KEYS, globals.ARGV = keys, arguments
        is_done, result = pcall(first_result, script)
    end
    command, globals.KEYS, globals.ARGV = nil, nil, nil
    return is_done, result
end

return globals.loadstring, run, register
