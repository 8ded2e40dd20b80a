-- Changes the libraries of an interpreter for brief runs. It takes away the functions of which a single call may take long although it
-- needs little memory, and coroutines, whose instructions the hook doesn't add up. A script that calls one gets an error, so it runs again in
-- an ordinary interpreter.
local libraries, coroutine = ...
local error, insert, select = error, table.insert, select

local function refuse()
    error("not in a brief run")
end

for library, names in pairs({
    [libraries.string] = { "rep" },
    [libraries.table] = { "foreach", "foreachi", "sort" },
    [libraries.struct] = { "pack", "unpack" },
    [coroutine] = { "create", "wrap" },
}) do
    for _, name in ipairs(names) do
        library[name] = refuse
    end
end

-- With a position, it moves all items from there on, also from far below 1.
libraries.table.insert = function(...)
    if select("#", ...) ~= 2 then
        refuse()
    end
    insert(...)
end
