//! Strings, and estimates of how many different values there were.

commands! {
    /// Sets a key only if it doesn't exist. Returns whether it did so.
    write setnx(key, value) -> bool { "SETNX" .key(key).arg(value) }
    /// Sets a key that expires after some seconds.
    write setex(key, seconds, value) -> () { "SETEX" .key(key).arg(seconds).arg(value) }
    /// Sets a key that expires after some milliseconds.
    write psetex(key, millis, value) -> () { "PSETEX" .key(key).arg(millis).arg(value) }
    /// Sets a key and returns what it held before.
    write getset<R>(key, value) -> R { "GETSET" .key(key).arg(value) }
    /// Deletes a key and returns what it held.
    write getdel<R>(key) -> R { "GETDEL" .key(key) }
    /// Returns what a key holds and changes its expiry: `("EX", 60)`, `"PERSIST"`.
    write getex<R>(key, expiry) -> R { "GETEX" .key(key).arg(expiry) }
    /// Sets several keys only if none of them exists. Returns whether it did so.
    write msetnx(pairs) -> bool { "MSETNX" .pairs(pairs) }
    /// Sets several keys with options for all: `("EX", 60)`, `"NX"`. `count` is the number of pairs.
    write msetex(count, pairs, options) -> bool { "MSETEX" .arg(count).pairs(pairs).arg(options) }
    /// Appends to a string, and returns its length.
    write append(key, value) -> i64 { "APPEND" .key(key).arg(value) }
    /// The length of a string.
    read strlen(key) -> i64 { "STRLEN" .key(key) } [cached]
    /// Adds 1 to an integer, and returns the sum.
    write incr(key) -> i64 { "INCR" .key(key) }
    /// Adds to an integer, and returns the sum.
    write incrby(key, by) -> i64 { "INCRBY" .key(key).arg(by) }
    /// Adds to a number, and returns the sum.
    write incrbyfloat(key, by) -> f64 { "INCRBYFLOAT" .key(key).arg(by) }
    /// Adds to a number within bounds, with options such as `("BYINT", 1, "UBOUND", 10, "EX", 60)`.
    write increx<R>(key, options) -> R { "INCREX" .key(key).arg(options) }
    /// Takes 1 from an integer, and returns the rest.
    write decr(key) -> i64 { "DECR" .key(key) }
    /// Takes from an integer, and returns the rest.
    write decrby(key, by) -> i64 { "DECRBY" .key(key).arg(by) }
    /// A part of a string. Places below 0 count from the end.
    read getrange<R>(key, start, end) -> R { "GETRANGE" .key(key).arg(start).arg(end) } [cached]
    /// As `getrange`, by its old name.
    read substr<R>(key, start, end) -> R { "SUBSTR" .key(key).arg(start).arg(end) }
    /// Overwrites a part of a string, and returns its length.
    write setrange(key, offset, value) -> i64 { "SETRANGE" .key(key).arg(offset).arg(value) }
    /// The longest common subsequence of two strings, with options such as `"LEN"` or `"IDX"`.
    read lcs<R>(first, second, options) -> R { "LCS" .key(first).key(second).arg(options) }
    /// A hash of a string, for `delex` and `set_with`.
    read digest<R>(key) -> R { "DIGEST" .key(key) }
    /// Deletes a key under a condition, such as `("IFEQ", value)`. Returns whether it did so.
    write delex(key, condition) -> bool { "DELEX" .key(key).arg(condition) }
    /// Deletes a key if it holds this value. Returns whether it did so.
    write delifeq(key, value) -> bool { "DELIFEQ" .key(key).arg(value) }
    /// Adds elements to those whose number is estimated. Returns whether the estimate has changed.
    write pfadd(key, elements) -> bool { "PFADD" .key(key).arg(elements) }
    /// Estimates how many different elements were added to any of the keys.
    read pfcount(keys) -> i64 { "PFCOUNT" .key(keys) }
    /// Adds to the first key what was added to the others.
    write pfmerge(destination, keys) -> () { "PFMERGE" .key(destination).key(keys) }
}
