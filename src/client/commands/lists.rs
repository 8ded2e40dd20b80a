//! Lists.

commands! {
    /// Prepends elements, and returns the length.
    write lpush(key, elements) -> i64 { "LPUSH" .key(key).arg(elements) }
    /// Appends elements, and returns the length.
    write rpush(key, elements) -> i64 { "RPUSH" .key(key).arg(elements) }
    /// Prepends elements only if the list exists.
    write lpushx(key, elements) -> i64 { "LPUSHX" .key(key).arg(elements) }
    /// Appends elements only if the list exists.
    write rpushx(key, elements) -> i64 { "RPUSHX" .key(key).arg(elements) }
    /// Takes the first element, or several with a `count`; `()` for one.
    write lpop<R>(key, count) -> R { "LPOP" .key(key).arg(count) }
    /// Takes the last element, or several with a `count`; `()` for one.
    write rpop<R>(key, count) -> R { "RPOP" .key(key).arg(count) }
    /// The length.
    read llen(key) -> i64 { "LLEN" .key(key) } [cached]
    /// The element at an index. Those below 0 count from the end.
    read lindex<R>(key, index) -> R { "LINDEX" .key(key).arg(index) } [cached]
    /// The elements from `start` to `stop`: 0 and -1 for all.
    read lrange<R>(key, start, stop) -> R { "LRANGE" .key(key).arg(start).arg(stop) } [cached]
    /// Removes all elements but those from `start` to `stop`.
    write ltrim(key, start, stop) -> () { "LTRIM" .key(key).arg(start).arg(stop) }
    /// Replaces the element at an index.
    write lset(key, index, element) -> () { "LSET" .key(key).arg(index).arg(element) }
    /// Inserts an element `BEFORE` or `AFTER` another, and returns the length; -1 if there is no such element.
    write linsert(key, place, other, element) -> i64 { "LINSERT" .key(key).arg(place).arg(other).arg(element) }
    /// Removes `count` elements that are equal to this one (0: all, below 0: from the end), and returns how many there were.
    write lrem(key, count, element) -> i64 { "LREM" .key(key).arg(count).arg(element) }
    /// The index of an element, with options such as `("COUNT", 0)`.
    read lpos<R>(key, element, options) -> R { "LPOS" .key(key).arg(element).arg(options) } [cached]
    /// Takes an element from the `LEFT` or `RIGHT` of a list, adds it to a side of another one, and returns it.
    write lmove<R>(source, destination, from, to) -> R {
        "LMOVE" .key(source).key(destination).arg(from).arg(to)
    }
    /// Moves the last element of a list to the front of another, and returns it.
    write rpoplpush<R>(source, destination) -> R { "RPOPLPUSH" .key(source).key(destination) }
    /// Takes elements from the `LEFT` or `RIGHT` of the first list that has some. `options`: `("COUNT", 10)`, or `()`.
    write lmpop<R>(keys, side, options) -> R { "LMPOP" .counted(keys).arg(side).arg(options) }
    /// Takes the first element of the first list that has one, and waits for one for up to `seconds`; 0: for ever.
    waiting_write blpop<R>(keys, seconds) -> R { "BLPOP" .key(keys).arg(seconds) }
    /// As `blpop`, for the last element.
    waiting_write brpop<R>(keys, seconds) -> R { "BRPOP" .key(keys).arg(seconds) }
    /// As `lmove`, and waits for an element.
    waiting_write blmove<R>(source, destination, from, to, seconds) -> R {
        "BLMOVE" .key(source).key(destination).arg(from).arg(to).arg(seconds)
    }
    /// As `rpoplpush`, and waits for an element.
    waiting_write brpoplpush<R>(source, destination, seconds) -> R {
        "BRPOPLPUSH" .key(source).key(destination).arg(seconds)
    }
    /// As `lmpop`, and waits for an element.
    waiting_write blmpop<R>(seconds, keys, side, options) -> R {
        "BLMPOP" .arg(seconds).counted(keys).arg(side).arg(options)
    }
}
