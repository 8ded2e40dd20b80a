//! Strings as bits, and as numbers of any width.

commands! {
    /// Sets or clears a bit, and returns what it was.
    write setbit(key, offset, bit) -> bool { "SETBIT" .key(key).arg(offset).arg(bit) }
    /// The bit at an offset.
    read getbit(key, offset) -> bool { "GETBIT" .key(key).arg(offset) } [cached]
    /// How many bits are set, in a range such as `(0, -1, "BYTE")`, or in all of the string with `()`.
    read bitcount(key, range) -> i64 { "BITCOUNT" .key(key).arg(range) } [cached]
    /// The first bit that is 0 or 1, in a range as for `bitcount`; -1 if there is none.
    read bitpos(key, bit, range) -> i64 { "BITPOS" .key(key).arg(bit).arg(range) } [cached]
    /// Joins strings by `AND`, `OR`, `XOR` or `NOT`, stores the result, and returns its length.
    write bitop(operation, destination, keys) -> i64 { "BITOP" .arg(operation).key(destination).key(keys) }
    /// Reads and changes numbers: `("INCRBY", "u8", 0, 1, "GET", "u4", 0)`.
    write bitfield<R>(key, operations) -> R { "BITFIELD" .key(key).arg(operations) }
    /// Reads numbers: `("GET", "u8", 0)`.
    read bitfield_ro<R>(key, operations) -> R { "BITFIELD_RO" .key(key).arg(operations) }
}
