//! Tests that Lua is linked with the string hash of `build.rs`.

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
