//! JSON documents. Values are JSON text, which `Json` makes of whatever serde knows. A path that begins with `$` has a list of results.

commands! {
    /// Sets the document (path `$`), or values in it: `json_set("user:1", "$.age", Json(31))`. Returns false if the parent of a new value
    /// is missing.
    write json_set(key, path, value) -> bool { "JSON.SET" .key(key).arg(path).arg(value) }
    /// As `json_set`, only if there is no such value yet. Returns whether it was set.
    write json_set_nx(key, path, value) -> bool { "JSON.SET" .key(key).arg(path).arg(value).arg("NX") }
    /// As `json_set`, only if there is such a value. Returns whether it was set.
    write json_set_xx(key, path, value) -> bool { "JSON.SET" .key(key).arg(path).arg(value).arg("XX") }
    /// Atomically sets values in several documents: `[(key, path, value), …]`.
    write json_mset(triples) -> () { "JSON.MSET" .triples(triples) }
    /// Applies a merge patch (RFC 7396), in which `null` removes a member. Returns false if the parent of a new value is missing.
    write json_merge(key, path, patch) -> bool { "JSON.MERGE" .key(key).arg(path).arg(patch) }
    /// Reads `Json<T>` at a path such as `.` or `.name`, or `Json<Vec<T>>` at one that begins with `$`. Use an `Option` if the key may
    /// be absent. Several paths give an object with the paths as its keys.
    read json_get<R>(key, paths) -> R { "JSON.GET" .key(key).arg(paths) } [cached]
    /// As `json_get` with one path, for several keys at one moment.
    read json_mget<R>(keys, path) -> R { "JSON.MGET" .key(keys).arg(path) } [cached]
    /// Removes values, and returns how many. If that empties the document, its key is removed.
    write json_del(key, path) -> i64 { "JSON.DEL" .key(key).arg(path) }
    /// Another name for `json_del`.
    write json_forget(key, path) -> i64 { "JSON.FORGET" .key(key).arg(path) }
    /// Empties objects and arrays, and sets numbers to 0. Returns how many it has changed.
    write json_clear(key, path) -> i64 { "JSON.CLEAR" .key(key).arg(path) }
    /// The types of values, inside of a list of one.
    read json_type<R>(key, path) -> R { "JSON.TYPE" .key(key).arg(path) }
    /// Negates booleans, and returns the new ones.
    write json_toggle<R>(key, path) -> R { "JSON.TOGGLE" .key(key).arg(path) }
    /// Adds to numbers, and returns a list of the new ones.
    write json_numincrby<R>(key, path, by) -> R { "JSON.NUMINCRBY" .key(key).arg(path).arg(by) }
    /// Multiplies numbers, and returns a list of the new ones.
    write json_nummultby<R>(key, path, by) -> R { "JSON.NUMMULTBY" .key(key).arg(path).arg(by) }
    /// Raises numbers to a power, and returns a list of the new ones.
    write json_numpowby<R>(key, path, by) -> R { "JSON.NUMPOWBY" .key(key).arg(path).arg(by) }
    /// Appends a JSON string, such as `Json("text")`, to strings. Returns their new lengths.
    write json_strappend<R>(key, path, string) -> R { "JSON.STRAPPEND" .key(key).arg(path).arg(string) }
    /// The lengths of strings in bytes.
    read json_strlen<R>(key, path) -> R { "JSON.STRLEN" .key(key).arg(path) }
    /// Appends values to arrays, and returns their new lengths.
    write json_arrappend<R>(key, path, values) -> R { "JSON.ARRAPPEND" .key(key).arg(path).arg(values) }
    /// The first index of a value in each array, or -1.
    read json_arrindex<R>(key, path, value) -> R { "JSON.ARRINDEX" .key(key).arg(path).arg(value) }
    /// Inserts values before an index of arrays, and returns their new lengths.
    write json_arrinsert<R>(key, path, index, values) -> R { "JSON.ARRINSERT" .key(key).arg(path).arg(index).arg(values) }
    /// The lengths of arrays.
    read json_arrlen<R>(key, path) -> R { "JSON.ARRLEN" .key(key).arg(path) }
    /// Removes the value at an index of each array, and returns it as JSON. The last one has the index -1.
    write json_arrpop<R>(key, path, index) -> R { "JSON.ARRPOP" .key(key).arg(path).arg(index) }
    /// Keeps the values from `start` to `stop` of arrays, both included. Returns their new lengths.
    write json_arrtrim<R>(key, path, start, stop) -> R { "JSON.ARRTRIM" .key(key).arg(path).arg(start).arg(stop) }
    /// The keys of objects.
    read json_objkeys<R>(key, path) -> R { "JSON.OBJKEYS" .key(key).arg(path) }
    /// The numbers of keys in objects.
    read json_objlen<R>(key, path) -> R { "JSON.OBJLEN" .key(key).arg(path) }
    /// Values as nested replies.
    read json_resp<R>(key, path) -> R { "JSON.RESP" .key(key).arg(path) }
    /// The bytes of memory that values take.
    read json_debug_memory<R>(key, path) -> R { "JSON.DEBUG" .arg("MEMORY").key(key).arg(path) }
}
