//! Hashes, whose fields can expire.

commands! {
    /// Sets fields, and returns how many are new: `[("name", "Ann")]`, a map, or `Fields` of a struct.
    write hset(key, fields) -> i64 { "HSET" .key(key).arg(fields) }
    /// Sets fields.
    write hmset(key, fields) -> () { "HMSET" .key(key).arg(fields) }
    /// Sets a field only if it doesn't exist. Returns whether it did so.
    write hsetnx(key, field, value) -> bool { "HSETNX" .key(key).arg(field).arg(value) }
    /// The value of a field.
    read hget<R>(key, field) -> R { "HGET" .key(key).arg(field) } [cached]
    /// The values of several fields, in their order.
    read hmget<R>(key, fields) -> R { "HMGET" .key(key).arg(fields) } [cached]
    /// Deletes fields, and returns how many there were.
    write hdel(key, fields) -> i64 { "HDEL" .key(key).arg(fields) }
    /// The number of fields.
    read hlen(key) -> i64 { "HLEN" .key(key) } [cached]
    /// The length of a field's value.
    read hstrlen(key, field) -> i64 { "HSTRLEN" .key(key).arg(field) } [cached]
    /// Whether a field exists.
    read hexists(key, field) -> bool { "HEXISTS" .key(key).arg(field) } [cached]
    /// All fields and values, as a map or a `Vec` of pairs.
    read hgetall<R>(key) -> R { "HGETALL" .key(key) } [cached]
    /// All fields.
    read hkeys<R>(key) -> R { "HKEYS" .key(key) } [cached]
    /// All values.
    read hvals<R>(key) -> R { "HVALS" .key(key) } [cached]
    /// Adds to an integer, and returns the sum.
    write hincrby(key, field, by) -> i64 { "HINCRBY" .key(key).arg(field).arg(by) }
    /// Adds to a number, and returns the sum.
    write hincrbyfloat(key, field, by) -> f64 { "HINCRBYFLOAT" .key(key).arg(field).arg(by) }
    /// A random field, or several with `count`, such as `(3, "WITHVALUES")`.
    read hrandfield<R>(key, count) -> R { "HRANDFIELD" .key(key).arg(count) }
    /// A page of fields and values, and the cursor of the next one, which is 0 at the end. Begin with 0.
    read hscan<R>(key, cursor, options) -> R { "HSCAN" .key(key).arg(cursor).arg(options) }
    /// Lets fields expire after some seconds. `options`: `"NX"` and the like, or `()`. Returns a code for each field.
    write hexpire(key, seconds, options, fields) -> Vec<i64> {
        "HEXPIRE" .key(key).arg(seconds).arg(options).arg("FIELDS").counted_args(fields)
    }
    /// As `hexpire`, in milliseconds.
    write hpexpire(key, millis, options, fields) -> Vec<i64> {
        "HPEXPIRE" .key(key).arg(millis).arg(options).arg("FIELDS").counted_args(fields)
    }
    /// As `hexpire`, at a Unix time in seconds.
    write hexpireat(key, at, options, fields) -> Vec<i64> {
        "HEXPIREAT" .key(key).arg(at).arg(options).arg("FIELDS").counted_args(fields)
    }
    /// As `hexpire`, at a Unix time in milliseconds.
    write hpexpireat(key, at, options, fields) -> Vec<i64> {
        "HPEXPIREAT" .key(key).arg(at).arg(options).arg("FIELDS").counted_args(fields)
    }
    /// In how many seconds fields expire; -1: never, -2: no such field.
    read httl(key, fields) -> Vec<i64> { "HTTL" .key(key).arg("FIELDS").counted_args(fields) }
    /// As `httl`, in milliseconds.
    read hpttl(key, fields) -> Vec<i64> { "HPTTL" .key(key).arg("FIELDS").counted_args(fields) }
    /// As `httl`, as Unix times in seconds.
    read hexpiretime(key, fields) -> Vec<i64> { "HEXPIRETIME" .key(key).arg("FIELDS").counted_args(fields) }
    /// As `httl`, as Unix times in milliseconds.
    read hpexpiretime(key, fields) -> Vec<i64> { "HPEXPIRETIME" .key(key).arg("FIELDS").counted_args(fields) }
    /// Removes the expiry of fields.
    write hpersist(key, fields) -> Vec<i64> { "HPERSIST" .key(key).arg("FIELDS").counted_args(fields) }
    /// Returns the values of fields and changes their expiry: `("EX", 60)`, `"PERSIST"`.
    write hgetex<R>(key, expiry, fields) -> R {
        "HGETEX" .key(key).arg(expiry).arg("FIELDS").counted_args(fields)
    }
    /// Sets fields with options for all: `("FNX", "EX", 60)`. `count` is the number of pairs.
    write hsetex(key, options, count, fields) -> bool {
        "HSETEX" .key(key).arg(options).arg("FIELDS").arg(count).arg(fields)
    }
    /// Deletes fields and returns their values.
    write hgetdel<R>(key, fields) -> R { "HGETDEL" .key(key).arg("FIELDS").counted_args(fields) }
}
