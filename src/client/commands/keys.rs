//! Keys of any type.

commands! {
    /// Deletes keys, and returns how many there were.
    write unlink(keys) -> i64 { "UNLINK" .key(keys) }
    /// How many of the keys exist. Eviction counts them as used.
    read touch(keys) -> i64 { "TOUCH" .key(keys) }
    /// What a key holds: `string`, `hash`, `none` and so on.
    read type_of(key) -> String { "TYPE" .key(key) } [cached]
    /// Makes a key expire after some seconds. `options`: `"NX"`, `"XX"`, `"GT"`, `"LT"`, or `()`. Returns whether it did so.
    write expire_seconds(key, seconds, options) -> bool { "EXPIRE" .key(key).arg(seconds).arg(options) }
    /// As `expire_seconds`, in milliseconds.
    write pexpire(key, millis, options) -> bool { "PEXPIRE" .key(key).arg(millis).arg(options) }
    /// As `expire_seconds`, at a Unix time in seconds.
    write expireat(key, at, options) -> bool { "EXPIREAT" .key(key).arg(at).arg(options) }
    /// As `expire_seconds`, at a Unix time in milliseconds.
    write pexpireat(key, at, options) -> bool { "PEXPIREAT" .key(key).arg(at).arg(options) }
    /// In how many seconds a key expires; -1: never, -2: no such key.
    read ttl(key) -> i64 { "TTL" .key(key) }
    /// As `ttl`, in milliseconds.
    read pttl(key) -> i64 { "PTTL" .key(key) }
    /// As `ttl`, as a Unix time in seconds.
    read expiretime(key) -> i64 { "EXPIRETIME" .key(key) }
    /// As `ttl`, as a Unix time in milliseconds.
    read pexpiretime(key) -> i64 { "PEXPIRETIME" .key(key) }
    /// Removes the expiry of a key. Returns whether it had one.
    write persist(key) -> bool { "PERSIST" .key(key) }
    /// Renames a key, and replaces the one that had the new name.
    write rename(from, to) -> () { "RENAME" .key(from).key(to) }
    /// Renames a key only if there is none with the new name. Returns whether it did so.
    write renamenx(from, to) -> bool { "RENAMENX" .key(from).key(to) }
    /// Copies what a key holds to another one. `options`: `"REPLACE"`, or `()`. Returns whether it did so.
    write copy(from, to, options) -> bool { "COPY" .key(from).key(to).arg(options) }
    /// Moves a key to another database. Returns whether it did so.
    write move_to(key, database) -> bool { "MOVE" .key(key).arg(database) }
    /// What a key holds as bytes, for `restore`.
    read dump<R>(key) -> R { "DUMP" .key(key) }
    /// Makes a key of what `dump` has returned. `millis` until it expires, or 0.
    write restore(key, millis, dumped, options) -> () { "RESTORE" .key(key).arg(millis).arg(dumped).arg(options) }
    /// Replaces several keys by what `dump` has returned, all or none. `triples`: each key, when it expires in milliseconds since the epoch
    /// or 0, and its bytes.
    write mrestore(triples) -> () { "MRESTORE" .triples(triples) }
    /// What is known of a key beside its value: `"ENCODING"`, `"REFCOUNT"`, `"IDLETIME"`, `"FREQ"`.
    read object<R>(what, key) -> R { "OBJECT" .arg(what).key(key) }
    /// The bytes that a key and its value take.
    read memory_usage(key) -> Option<i64> { "MEMORY USAGE" .key(key) }
    /// Sorts a list, a set or a sorted set. With `STORE` among the options, it stores the result.
    write sort<R>(key, options) -> R { "SORT" .key(key).arg(options) }
    /// Sorts a list, a set or a sorted set.
    read sort_ro<R>(key, options) -> R { "SORT_RO" .key(key).arg(options) }
}
