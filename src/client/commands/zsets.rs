//! Sorted sets. Where an order has two ends, `start` is the one from which it is read.

commands! {
    /// Adds members with their scores, `[(1.5, "a")]`, and returns how many are new.
    write zadd(key, members) -> i64 { "ZADD" .key(key).arg(members) }
    /// As `zadd`, with options such as `("GT", "CH")` or `"INCR"`. The reply depends on them.
    write zadd_with<R>(key, options, members) -> R { "ZADD" .key(key).arg(options).arg(members) }
    /// Adds to a member's score, and returns the sum.
    write zincrby(key, by, member) -> f64 { "ZINCRBY" .key(key).arg(by).arg(member) }
    /// Removes members, and returns how many there were.
    write zrem(key, members) -> i64 { "ZREM" .key(key).arg(members) }
    /// The number of members.
    read zcard(key) -> i64 { "ZCARD" .key(key) } [cached]
    /// The score of a member.
    read zscore(key, member) -> Option<f64> { "ZSCORE" .key(key).arg(member) } [cached]
    /// The scores of several members, in their order.
    read zmscore(key, members) -> Vec<Option<f64>> { "ZMSCORE" .key(key).arg(members) } [cached]
    /// How many members have lower scores.
    read zrank(key, member) -> Option<i64> { "ZRANK" .key(key).arg(member) } [cached]
    /// How many members have higher scores.
    read zrevrank(key, member) -> Option<i64> { "ZREVRANK" .key(key).arg(member) } [cached]
    /// Takes the members with the lowest scores: `Vec<(String, f64)>`.
    write zpopmin<R>(key, count) -> R { "ZPOPMIN" .key(key).arg(count) }
    /// Takes the members with the highest scores.
    write zpopmax<R>(key, count) -> R { "ZPOPMAX" .key(key).arg(count) }
    /// Takes the `MIN` or `MAX` of the first sorted set that has members. `options`: `("COUNT", 10)`, or `()`.
    write zmpop<R>(keys, end, options) -> R { "ZMPOP" .counted(keys).arg(end).arg(options) }
    /// A random member, or several with a `count` such as `(3, "WITHSCORES")`; `()` for one.
    read zrandmember<R>(key, count) -> R { "ZRANDMEMBER" .key(key).arg(count) }
    /// A page of members and scores, and the cursor of the next one, which is 0 at the end. Begin with 0.
    read zscan<R>(key, cursor, options) -> R { "ZSCAN" .key(key).arg(cursor).arg(options) }
    /// The members between two ranks: 0 and -1 for all.
    read zrange<R>(key, start, stop) -> R { "ZRANGE" .key(key).arg(start).arg(stop) } [cached]
    /// As `zrange`, with scores: `Vec<(String, f64)>`.
    read zrange_withscores<R>(key, start, stop) -> R { "ZRANGE" .key(key).arg(start).arg(stop).arg("WITHSCORES") } [cached]
    /// As `zrange`, with options such as `("BYSCORE", "REV", "LIMIT", 0, 10)`.
    read zrange_with<R>(key, start, stop, options) -> R { "ZRANGE" .key(key).arg(start).arg(stop).arg(options) } [cached]
    /// Stores what `zrange_with` returns, and returns the number of members.
    write zrangestore(destination, source, start, stop, options) -> i64 {
        "ZRANGESTORE" .key(destination).key(source).arg(start).arg(stop).arg(options)
    }
    /// The members between two ranks, from the highest score on. `options`: `"WITHSCORES"`, or `()`.
    read zrevrange<R>(key, start, stop, options) -> R { "ZREVRANGE" .key(key).arg(start).arg(stop).arg(options) } [cached]
    /// The members between two scores. `options`: `("WITHSCORES", "LIMIT", 0, 10)`, or `()`.
    read zrangebyscore<R>(key, min, max, options) -> R { "ZRANGEBYSCORE" .key(key).arg(min).arg(max).arg(options) } [cached]
    /// The members between two scores, from the highest on.
    read zrevrangebyscore<R>(key, max, min, options) -> R {
        "ZREVRANGEBYSCORE" .key(key).arg(max).arg(min).arg(options)
    }
    /// The members between two names, such as `"[a"` and `"(b"`.
    read zrangebylex<R>(key, min, max, options) -> R { "ZRANGEBYLEX" .key(key).arg(min).arg(max).arg(options) }
    /// The members between two names, from the last on.
    read zrevrangebylex<R>(key, max, min, options) -> R { "ZREVRANGEBYLEX" .key(key).arg(max).arg(min).arg(options) }
    /// How many members are between two scores.
    read zcount(key, min, max) -> i64 { "ZCOUNT" .key(key).arg(min).arg(max) } [cached]
    /// How many members are between two names.
    read zlexcount(key, min, max) -> i64 { "ZLEXCOUNT" .key(key).arg(min).arg(max) }
    /// Removes the members between two ranks, and returns how many there were.
    write zremrangebyrank(key, start, stop) -> i64 { "ZREMRANGEBYRANK" .key(key).arg(start).arg(stop) }
    /// Removes the members between two scores, and returns how many there were.
    write zremrangebyscore(key, min, max) -> i64 { "ZREMRANGEBYSCORE" .key(key).arg(min).arg(max) }
    /// Removes the members between two names, and returns how many there were.
    write zremrangebylex(key, min, max) -> i64 { "ZREMRANGEBYLEX" .key(key).arg(min).arg(max) }
    /// The members that any of the sorted sets has. `options`: `("AGGREGATE", "MAX", "WITHSCORES")`, or `()`.
    read zunion<R>(keys, options) -> R { "ZUNION" .counted(keys).arg(options) }
    /// The members that all sorted sets have.
    read zinter<R>(keys, options) -> R { "ZINTER" .counted(keys).arg(options) }
    /// The members that only the first sorted set has.
    read zdiff<R>(keys, options) -> R { "ZDIFF" .counted(keys).arg(options) }
    /// How many members all sorted sets have.
    read zintercard(keys, options) -> i64 { "ZINTERCARD" .counted(keys).arg(options) }
    /// Stores what `zunion` returns, and returns the number of members.
    write zunionstore(destination, keys, options) -> i64 { "ZUNIONSTORE" .key(destination).counted(keys).arg(options) }
    /// Stores what `zinter` returns, and returns the number of members.
    write zinterstore(destination, keys, options) -> i64 { "ZINTERSTORE" .key(destination).counted(keys).arg(options) }
    /// Stores what `zdiff` returns, and returns the number of members.
    write zdiffstore(destination, keys) -> i64 { "ZDIFFSTORE" .key(destination).counted(keys) }
    /// Takes the member with the lowest score, and waits for one for up to `seconds`; 0: for ever.
    waiting_write bzpopmin<R>(keys, seconds) -> R { "BZPOPMIN" .key(keys).arg(seconds) }
    /// Takes the member with the highest score, and waits for one.
    waiting_write bzpopmax<R>(keys, seconds) -> R { "BZPOPMAX" .key(keys).arg(seconds) }
    /// As `zmpop`, and waits for members.
    waiting_write bzmpop<R>(seconds, keys, end, options) -> R {
        "BZMPOP" .arg(seconds).counted(keys).arg(end).arg(options)
    }
}
