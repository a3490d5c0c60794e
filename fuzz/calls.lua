-- Calls the library functions with extreme arguments. The bytes of ARGV[1] choose them. Results become arguments of later calls.

local functions = {
    assert, collectgarbage, error, getmetatable, ipairs, load, loadstring, next, pairs, pcall, rawequal, rawget, rawset,
    select, setmetatable, tonumber, tostring, type, unpack, xpcall,
    function(a, b) return a .. b end, function(a, b) return a < b end, function(a, b) return a + b end,
    function(a) return #a end, function(a, b) return a[b] end, function(a, b, c) a[b] = c end,
    function(...) return { ... } end, function(a, ...) return a(...) end, function(a) return function() return a end end,
    function(a) return { __index = a, __newindex = a, __call = a, __concat = a, __lt = a, __tostring = a, __mode = a } end,
}
for _, library in ipairs({
    { string, 'byte char dump find format gmatch gsub len lower match rep reverse sub upper' },
    { table, 'concat foreach foreachi getn insert maxn remove setn sort' },
    { math, 'floor fmod frexp ldexp max min modf random randomseed' },
    { redis, 'call pcall error_reply status_reply sha1hex log setresp acl_check_cmd' },
    { cjson, 'encode decode' },
    { cmsgpack, 'pack unpack unpack_one unpack_limit' },
    { struct, 'pack unpack size' },
    { bit, 'tobit tohex band bor bxor lshift arshift rol bswap' },
}) do
    for name in library[2]:gmatch('%S+') do
        functions[#functions + 1] = library[1][name]
    end
end

local cycle = {}
cycle[1], cycle.map = cycle, cycle
local values = {
    0, 1, -1, 2, 3, 0.5, 255, 7999, 8000, 2 ^ 16, 2 ^ 22, 2 ^ 31 - 1, 2 ^ 31, -2 ^ 31, 2 ^ 32, 2 ^ 53, 2 ^ 63, -2 ^ 63,
    2 ^ 64 - 2048, 1e308, 1 / 0, -1 / 0, 0 / 0, true, false, cjson.null, '', 'a', '#', '\0', 'a\0b', '2147483647', 'kv',
    '%s%d%q%c%99.99f', '(.-)%1()', '%b()%f[%w]', '%0%2', 'return ...', '>!8bhi3lc0sfdx', '{"a":[1,null]}', '\147\1\161a\128',
    'set', 'get', 'hgetall', 'rpush', 'key', 'step', ('ab'):rep(300),
    {}, { 3, 1, 2 }, { 'a', 'b' }, { a = 1, [2 ^ 31 - 1] = 2 }, { err = 'e' }, { double = 1 }, cycle, _G, redis, KEYS,
}

local choices, at = ARGV[1], 0
local function byte()
    at = at + 1
    return choices:byte(at) or 0
end

local function value()
    local choice = byte()
    if choice == 255 then
        -- A text from the input.
        local length = byte() % 32
        at = at + length
        return choices:sub(at - length + 1, at)
    elseif choice >= 240 then
        return functions[byte() % #functions + 1]
    elseif choice >= 160 then
        return values[#values - choice % 8]
    end
    -- Beyond the end, this is nil.
    return values[choice % 80 + 1]
end

local result
while at < #choices do
    local call, count, arguments = functions[byte() % #functions + 1], byte() % 5, {}
    for place = 1, count do
        arguments[place] = value()
    end
    result = select(2, pcall(call, unpack(arguments, 1, count)))
    values[#values + 1] = result
end
return result
