-- What scripts see of Lua. Everything they can reach is the same for all of them, so nothing of it can be changed.
-- Returns a function that compiles a script, and one that runs it.

local libraries, log = ...
local error, math, pcall, rawset, select, setmetatable = error, math, pcall, rawset, select, setmetatable
local tonumber, tostring, type = tonumber, tostring, type
local protected = {}

-- Runs a command. Set while a script runs.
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

string.gfind = nil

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

for _, name in ipairs({ 'foreach', 'foreachi' }) do
    local each = table[name]
    table[name] = function(content, visit)
        return each(content, function(key, value) return visit(key, value) end)
    end
end

local redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_ALL = 3, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_NONE = 0,
    REDIS_VERSION = libraries.version, REDIS_VERSION_NUM = libraries.version_number,
    log = log,
}

function redis.sha1hex(...)
    if select('#', ...) ~= 1 then
        error('wrong number of arguments', 0)
    end
    return libraries.sha1hex(...)
end

function redis.call(...)
    local reply = command(...)
    if type(reply) == 'table' and reply.err ~= nil then
        error(reply, 0)
    end
    return reply
end

function redis.pcall(...)
    return command(...)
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

function redis.acl_check_cmd(name)
    return libraries.knows(name) or error('ERR Invalid command passed to redis.acl_check_cmd()', 2)
end

local globals = {
    assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
    pcall = pcall, rawequal = rawequal, rawget = rawget, select = select, tonumber = tonumber, tostring = tostring,
    type = type, unpack = unpack, _VERSION = _VERSION,
    string = readonly(string), table = readonly(table), math = readonly(math),
    os = readonly({ clock = os.clock, time = os.time }),
    redis = readonly(redis), cjson = readonly(libraries.cjson), cmsgpack = readonly(libraries.cmsgpack),
    bit = readonly(libraries.bit), struct = readonly(libraries.struct),
}
globals.server = globals.redis
getmetatable('').__metatable = false

local function handled(handler, is_done, ...)
    if is_done then
        return true, ...
    end
    return false, (select(2, pcall(handler, (...))))
end

-- Lua would call the handler from within the check of the time, where no further checks happen.
function globals.xpcall(call, handler)
    return handled(handler, pcall(call))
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

local environment = setmetatable({}, {
    __index = function(_, name)
        local value = globals[name]
        if value == nil then
            error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
        end
        return value
    end,
    __newindex = refuse,
    __metatable = readonly({}),
})
protected[environment] = true
globals._G = environment

-- Compiling can take quadratic time. So Lua gets the text in pieces, and the time is checked in between.
function globals.loadstring(text, name)
    if type(text) ~= 'string' or text:byte(1) == 27 then
        return nil, 'only text can be loaded'
    end
    local given = 0
    local function next_piece()
        libraries.check_time()
        given = given + 1024
        return sub(text, given - 1023, given)
    end
    local loaded, reason = load(next_piece, name or text)
    return loaded and setfenv(loaded, environment), reason
end
globals.load = globals.loadstring

local function run(execute, keys, arguments, script)
    command = execute
    globals.KEYS, globals.ARGV = keys, arguments
    local is_done, result = pcall(script)
    command, globals.KEYS, globals.ARGV = nil, nil, nil
    return is_done, result
end

return globals.loadstring, run
