-- The sandbox. Runs once in each interpreter and returns three functions: one runs a script, one creates the environment of a library, the third
-- runs code in that. All that a script sees is read-only, so it can't leave anything behind for the next one.
--
-- Arguments: base functions that scripts may use; libraries by name; a function that notes a caught error and converts it for the script;
-- one that returns the current position in the script as "source:line: "; one that records the line for the error reply; one that raises
-- an error if the run has to stop; the tables `redis` for scripts, for functions, and for libraries that are being loaded; and the first
-- argument that makes redis.call return its errors.
local shared, libraries, raised, place, note, look, for_scripts, for_functions, for_loading, PROTECTED = ...
local collectgarbage, concat, coroutine, error, getmetatable, loadstring, pairs, pcall, rawset, setfenv, setmetatable, tostring, type, xpcall =
    collectgarbage, table.concat, coroutine, error, getmetatable, loadstring, pairs, pcall, rawset, setfenv, setmetatable, tostring, type, xpcall
local READONLY = "Attempt to modify a readonly table"
local guarded = setmetatable({}, { __mode = "k" })

local function refuse()
    error(READONLY, 2)
end

-- An empty table that can't be written and reads its fields through `index`.
local function proxy(index)
    local table = {}
    guarded[table] = true
    return setmetatable(table, { __index = index, __newindex = refuse, __metatable = false })
end

local function nonexistent(name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 3)
end

-- A read-only view of `contents`. With `strict`, reading a field that doesn't exist is an error.
local function readonly(contents, strict)
    if strict then
        setmetatable(contents, {
            __index = function(_, name)
                nonexistent(name)
            end,
        })
    end
    return proxy(contents)
end

local function copy(table, onto)
    for name, value in pairs(table) do
        onto[name] = value
    end
    return onto
end

local find, gsub = libraries.string.find, libraries.string.gsub

-- An error of a function that this file calls for a script names a line of this file: replace it with the line of the script.
local function ours(value)
    if type(value) == "string" and find(value, "^prelude:%d+: ") then
        value = gsub(value, "^prelude:%d+: ", place(), 1)
    end
    return value
end

local function thrown(value)
    return raised(ours(value))
end

-- The metatable of strings is shared by all runs: hide it from scripts.
getmetatable("").__metatable = {}

-- Like rawset, table.insert ignores __newindex.
local insert = libraries.table.insert
libraries.table.insert = function(...)
    if guarded[(...)] then
        error(READONLY, 0)
    end
    insert(...)
end

for name, library in pairs(libraries) do
    shared[name] = readonly(library)
end

-- As in Redis 7, the error of a command is a table {err = …} if nobody catches it, but pcall returns only its text.
local function caught(ok, value, ...)
    if not ok then
        value = thrown(value)
        if type(value) == "table" and type(value.err) == "string" then
            value = value.err
        end
    end
    return ok, value, ...
end
shared.pcall = function(...)
    return caught(pcall(...))
end
-- Lua calls no handler when memory runs out.
local function noticed(ok, ...)
    if not ok then
        raised(nil)
    end
    return ok, ...
end
shared.xpcall = function(f, handler)
    return noticed(xpcall(f, function(value)
        return handler(thrown(value))
    end))
end
local function resumed(ok, value, ...)
    if not ok then
        value = thrown(value)
    end
    return ok, value, ...
end
local routines = copy(coroutine, {})
routines.resume = function(...)
    return resumed(coroutine.resume(...))
end
-- The hook counts the instructions of each coroutine from 0, so it would never see many short ones.
local create, wrap = coroutine.create, coroutine.wrap
routines.create = function(...)
    look()
    local routine = create(...)
    return routine
end
routines.wrap = function(...)
    look()
    local resume = wrap(...)
    return resume
end
shared.coroutine = readonly(routines)
shared.rawset = function(t, key, value)
    if guarded[t] then
        error(READONLY, 0)
    end
    return rawset(t, key, value)
end

-- Scripts may ask for the memory in use, but not control the garbage collector, which all runs share.
shared.collectgarbage = function(what)
    return what == "count" and collectgarbage("count") or 0
end

-- Environments are created only once, because that costs more than most scripts. Each run puts its own `call` into their tables `redis`.

-- Adds the globals of scripts or functions to `contents`, which `environment` reads.
local function fill(contents, environment, redis)
    copy(shared, contents)
    redis.pcall = function(...)
        return redis.call(PROTECTED, ...)
    end
    contents.redis = readonly(redis)
    contents._G = environment
    contents.loadstring = function(text, name)
        if type(text) ~= "string" or text:sub(1, 1) == "\27" then
            return nil, "only source text can be loaded"
        end
        local chunk, why = loadstring(text, name)
        if chunk then
            setfenv(chunk, environment)
        else
            raised(why)
        end
        return chunk, why
    end
    contents.load = function(next, name)
        local pieces = {}
        while true do
            local piece = next()
            if type(piece) ~= "string" or piece == "" then
                return contents.loadstring(concat(pieces), name or "=(load)")
            end
            pieces[#pieces + 1] = piece
        end
    end
end

local of_scripts = {}
local script_environment = readonly(of_scripts, true)
fill(of_scripts, script_environment, for_scripts)

local function handled(value)
    note()
    return ours(value)
end

-- Runs the script f, and catches its error like `run`.
local function script(f, call, keys, args)
    for_scripts.call, of_scripts.KEYS, of_scripts.ARGV = call, keys, args
    return xpcall(setfenv(f, script_environment), handled)
end

-- While the code of a library is loaded, it has little more than redis.register_function.
local of_loading, of_functions = { redis = readonly(for_loading, true) }, {}
local of_library
local library_environment = proxy(function(_, name)
    local value = of_library[name]
    if value == nil then
        nonexistent(name)
    end
    return value
end)
fill(of_functions, library_environment, for_functions)

local function loaded()
    of_library = of_functions
end

-- Begins to load a library. Returns its environment, and a function that adds the globals which the library's functions may use. It must be
-- called before one of them is.
local function library(call, register)
    for_functions.call = call
    for_loading.register_function, of_library = register, of_loading
    return library_environment, loaded
end

-- Calls f(keys, args) and catches its error, which may be a table. Calls `note` where the error occurs, to record its position.
local function run(f, keys, args)
    if keys == nil then
        return xpcall(f, handled)
    end
    return xpcall(function()
        return f(keys, args)
    end, handled)
end

return script, library, run
