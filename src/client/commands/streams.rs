//! Streams, and groups of consumers.

commands! {
    /// Appends an entry, and returns its id. `id`: `"*"` for a new one, also after options such as `("MAXLEN", "~", 1000, "*")`.
    write xadd<R>(key, id, fields) -> R { "XADD" .key(key).arg(id).arg(fields) }
    /// Adds an entry that gets its id and becomes visible later: `("AFTER", milliseconds)` or `("AT", unix_milliseconds)`. Returns when it
    /// is due.
    write xdelay(key, time, fields) -> u64 { "XDELAY" .key(key).arg(time).arg(fields) }
    /// Appends delayed entries that are due, and returns how many. The cluster does that by itself.
    write xpromote(key) -> i64 { "XPROMOTE" .key(key) }
    /// Lets a group deliver an entry at most `deliveries` times. Instead of another delivery, it moves to the stream `destination`.
    write xdeadletter(key, group, destination, deliveries) -> () {
        "XDEADLETTER" .key(key).arg((group, "TO", destination, "MAXDELIVERIES", deliveries))
    }
    /// Lets a group deliver entries any number of times again.
    write xdeadletter_off(key, group) -> () { "XDEADLETTER" .key(key).arg((group, "OFF")) }
    /// The number of delayed entries, and the groups with dead letters.
    read xqueueinfo<R>(key) -> R { "XQUEUEINFO" .key(key) }
    /// The number of entries.
    read xlen(key) -> i64 { "XLEN" .key(key) }
    /// The entries between two ids, `"-"` and `"+"` for all. `options`: `("COUNT", 10)`, or `()`.
    read xrange<R>(key, start, end, options) -> R { "XRANGE" .key(key).arg(start).arg(end).arg(options) }
    /// The entries between two ids, from the last on.
    read xrevrange<R>(key, end, start, options) -> R { "XREVRANGE" .key(key).arg(end).arg(start).arg(options) }
    /// Deletes entries, and returns how many there were.
    write xdel(key, ids) -> i64 { "XDEL" .key(key).arg(ids) }
    /// Deletes entries as `options` say: `"KEEPREF"`, `"DELREF"`, `"ACKED"`. Returns a code for each.
    write xdelex(key, options, ids) -> Vec<i64> { "XDELEX" .key(key).arg(options).arg("IDS").counted_args(ids) }
    /// Drops the oldest entries, `("MAXLEN", 1000)`, and returns how many.
    write xtrim(key, options) -> i64 { "XTRIM" .key(key).arg(options) }
    /// Sets the last id.
    write xsetid(key, id, options) -> () { "XSETID" .key(key).arg(id).arg(options) }
    /// Sets how long the messages of idempotent producers are remembered.
    write xcfgset(key, options) -> () { "XCFGSET" .key(key).arg(options) }
    /// Records that an entry is the message of an idempotent producer.
    write xidmprecord<R>(key, producer, message, id) -> R {
        "XIDMPRECORD" .key(key).arg(producer).arg(message).arg(id)
    }
    /// Manages groups: `what` is `"DESTROY"` and the like. To create one, use `xgroup_create`.
    write xgroup<R>(what, key, args) -> R { "XGROUP" .arg(what).key(key).arg(args) }
    /// Creates a group that gets the entries after `id`, and the stream if there is none. `"$"`: only new ones.
    write xgroup_create(key, group, id) -> () { "XGROUP" .arg("CREATE").key(key).arg((group, id, "MKSTREAM")) }
    /// What is known of a `STREAM`, its `GROUPS` or `CONSUMERS`.
    read xinfo<R>(what, key, args) -> R { "XINFO" .arg(what).key(key).arg(args) }
    /// Acknowledges entries, and returns how many the group had to.
    write xack(key, group, ids) -> i64 { "XACK" .key(key).arg(group).arg(ids) }
    /// Acknowledges an entry, and fails its whole transaction unless the entry is pending for this consumer. `options`: `("DELIVERIES", 1)`,
    /// or `()`.
    write xackcheck(key, group, consumer, id, options) -> () { "XACKCHECK" .key(key).arg((group, consumer, id, options)) }
    /// Acknowledges entries and deletes them, as `options` of `xdelex` say. Returns a code for each.
    write xackdel(key, group, options, ids) -> Vec<i64> {
        "XACKDEL" .key(key).arg(group).arg(options).arg("IDS").counted_args(ids)
    }
    /// Lets any consumer claim what was delivered to others.
    write xnack<R>(key, group, mode, ids, options) -> R {
        "XNACK" .key(key).arg(group).arg(mode).arg("IDS").counted_args(ids).arg(options)
    }
    /// What was delivered and isn't acknowledged. `range`: `("-", "+", 10)`, or `()` for a summary.
    read xpending<R>(key, group, range) -> R { "XPENDING" .key(key).arg(group).arg(range) }
    /// Gives a consumer what has been pending for others for at least `idle` milliseconds.
    write xclaim<R>(key, group, consumer, idle, ids, options) -> R {
        "XCLAIM" .key(key).arg((group, consumer, idle, ids, options))
    }
    /// As `xclaim`, for all entries from `start` on.
    write xautoclaim<R>(key, group, consumer, idle, start, options) -> R {
        "XAUTOCLAIM" .key(key).arg((group, consumer, idle, start, options))
    }
    /// Entries of streams beyond ids. `options`: `("BLOCK", 1000, "COUNT", 10)`, or `()`. With the id `"$"`, entries can be missed between
    /// two calls, and while a connection is lost: name the last entry that you know.
    waiting_read xread<R>(options, keys, ids) -> R { "XREAD" .arg(options).arg("STREAMS").key(keys).arg(ids) }
    /// Delivers entries to a consumer of a group; the id `">"` stands for new ones. `options` as for `xread`.
    waiting_write xreadgroup<R>(group, consumer, options, keys, ids) -> R {
        "XREADGROUP" .arg(("GROUP", group, consumer, options, "STREAMS")).key(keys).arg(ids)
    }
}
