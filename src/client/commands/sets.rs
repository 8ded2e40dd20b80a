//! Sets.

commands! {
    /// Adds members, and returns how many are new.
    write sadd(key, members) -> i64 { "SADD" .key(key).arg(members) }
    /// Removes members, and returns how many there were.
    write srem(key, members) -> i64 { "SREM" .key(key).arg(members) }
    /// Moves a member to another set. Returns whether it was there.
    write smove(source, destination, member) -> bool { "SMOVE" .key(source).key(destination).arg(member) }
    /// Whether a member belongs to the set.
    read sismember(key, member) -> bool { "SISMEMBER" .key(key).arg(member) } [cached]
    /// Whether members belong to the set, in their order.
    read smismember(key, members) -> Vec<bool> { "SMISMEMBER" .key(key).arg(members) } [cached]
    /// The number of members.
    read scard(key) -> i64 { "SCARD" .key(key) } [cached]
    /// All members.
    read smembers<R>(key) -> R { "SMEMBERS" .key(key) } [cached]
    /// Takes a random member, or several with a `count`; `()` for one.
    write spop<R>(key, count) -> R { "SPOP" .key(key).arg(count) }
    /// A random member, or several with a `count`; `()` for one.
    read srandmember<R>(key, count) -> R { "SRANDMEMBER" .key(key).arg(count) }
    /// The members that all sets have.
    read sinter<R>(keys) -> R { "SINTER" .key(keys) }
    /// How many members all sets have, with options such as `("LIMIT", 10)`.
    read sintercard(keys, options) -> i64 { "SINTERCARD" .counted(keys).arg(options) }
    /// The members that any of the sets has.
    read sunion<R>(keys) -> R { "SUNION" .key(keys) }
    /// How many members any of the sets has.
    read sunioncard(keys, options) -> i64 { "SUNIONCARD" .counted(keys).arg(options) }
    /// The members that only the first set has.
    read sdiff<R>(keys) -> R { "SDIFF" .key(keys) }
    /// How many members only the first set has.
    read sdiffcard(keys, options) -> i64 { "SDIFFCARD" .counted(keys).arg(options) }
    /// Stores what `sinter` returns, and returns the number of members.
    write sinterstore(destination, keys) -> i64 { "SINTERSTORE" .key(destination).key(keys) }
    /// Stores what `sunion` returns, and returns the number of members.
    write sunionstore(destination, keys) -> i64 { "SUNIONSTORE" .key(destination).key(keys) }
    /// Stores what `sdiff` returns, and returns the number of members.
    write sdiffstore(destination, keys) -> i64 { "SDIFFSTORE" .key(destination).key(keys) }
    /// A page of members, and the cursor of the next one, which is 0 at the end. Begin with 0.
    read sscan<R>(key, cursor, options) -> R { "SSCAN" .key(key).arg(cursor).arg(options) }
}
