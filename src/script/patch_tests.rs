//! Tests that Lua is linked with the patches of `build.rs`.

#![cfg(test)]

/// The order of `pairs` reveals the hash. Stock Lua skips the bytes in which these keys differ.
const ORDER: &str = "
    local jobs, order = {}, {}
    for id = 10, 29 do
        jobs[string.rep('a', 25) .. id .. string.rep('z', 300)] = id
    end
    for _, id in pairs(jobs) do
        order[#order + 1] = id
    end
    return table.concat(order, ' ')";

#[test]
fn similar_long_strings_are_hashed_as_in_redis() {
    let order: String = mlua::Lua::new().load(ORDER).eval().unwrap();
    // The reply of Redis 7.0.15.
    let expected = "25 23 24 11 12 22 10 13 16 27 28 15 29 18 17 20 21 26 14 19";
    assert_eq!(order, expected, "Lua lacks the hash of src/script/build.rs");
}

fn run(code: &str) {
    mlua::Lua::new().load(code).exec().unwrap();
}

#[test]
fn unpack_refuses_ranges_that_overflow() {
    run("
        for _, first in ipairs({0, 1, -2, -2147483648}) do
            local _, why = pcall(unpack, {1, 2, 3}, first, 2147483647)
            assert(why == 'too many results to unpack', why)
        end
        assert(select('#', unpack({}, 1, 7990)) == 7990)");
}

#[test]
fn the_lowest_and_highest_indexes_are_ordinary_keys() {
    run("
        for _, at in ipairs({-2147483648, 2147483647}) do
            assert(unpack({1, 2, [at] = 7}, at, at) == 7)
        end");
}

#[test]
fn a_chunk_keeps_its_name_through_collections() {
    run("
        local pieces = {'x)', 'error(', 'local x = [==[here]==] '}
        local chunk = load(function() collectgarbage() return table.remove(pieces) end)
        local _, why = pcall(chunk)
        assert(why == '(load):1: here', why)");
}

#[test]
fn repeating_nothing_takes_no_work() {
    run("
        for _ = 1, 1000 do assert(string.rep('', 2147483647) == '') end
        assert(string.rep('ab', 2) == 'abab' and string.rep('ab', -2147483648) == '')");
}

#[test]
fn insert_refuses_positions_far_below_one() {
    run("
        local items = {}
        for _, at in ipairs({-65537, -2147483647}) do
            local _, why = pcall(table.insert, items, at, 1)
            assert(why:find('position must be at least'), why)
        end
        table.insert(items, -65536, 7)
        assert(items[-65536] == 7)");
}
