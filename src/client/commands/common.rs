//! The commands that most programs use, with arguments and replies of fixed types.

use std::time::Duration;

use bytes::Bytes;

use crate::error::Result;
use crate::{Client, FromReply, Reads, Request, ToArgs, Transaction, blocking};

pub(super) const NAMES: &[(&str, &str, bool)] = &[
    ("read", "GET", true),
    ("read", "MGET", false),
    ("write", "SET", false),
    ("write", "MSET", false),
    ("write", "DEL", false),
    ("read", "EXISTS", true),
    ("write", "PEXPIRE", false),
];

/// Milliseconds for an expiry, which must not be zero.
fn millis(after: Duration) -> u128 {
    after.as_millis().max(1)
}

/// Strings and keys.
impl Client {
    /// The string that a key holds, or `None` if the key doesn't exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_as(key.as_ref()).await
    }

    /// As [`Client::get`], in the type that the caller wants: `let stock: Option<i64> = client.get_as("stock").await?`.
    pub async fn get_as<R: FromReply>(&self, key: impl ToArgs) -> Result<R> {
        self.call(Request::read("GET").key(key)).await
    }

    /// The values of several keys, read atomically, in the order of `keys`. `None`: the key doesn't exist or holds no string.
    pub async fn mget<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Bytes>>> {
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        self.call(Request::read("MGET").key(keys)).await
    }

    /// Sets a key to a string. Replaces a value of any type and removes the key's expiry.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.set_as(key.as_ref(), value.as_ref()).await
    }

    /// As [`Client::set`], for values of any type that is an argument, such as numbers.
    pub async fn set_as(&self, key: impl ToArgs, value: impl ToArgs) -> Result<()> {
        self.call(Request::write("SET").key(key).arg(value)).await
    }

    /// Sets a key with options, such as `("EX", 60, "XX", "GET")`. The reply depends on them.
    pub async fn set_with<R: FromReply>(
        &self,
        key: impl ToArgs,
        value: impl ToArgs,
        options: impl ToArgs,
    ) -> Result<R> {
        self.call(Request::write("SET").key(key).arg(value).arg(options))
            .await
    }

    /// Sets a key that expires `after` this time, which is rounded down to milliseconds but is at least 1 ms.
    pub async fn set_for(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        after: Duration,
    ) -> Result<()> {
        self.set_with(key.as_ref(), value.as_ref(), ("PX", millis(after)))
            .await
    }

    /// Sets a key if it doesn't exist, and returns whether it did so. `after` is its expiry, as in [`Client::set_for`]; with one, this can
    /// serve as a lock with a lease.
    pub async fn set_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        after: Option<Duration>,
    ) -> Result<bool> {
        let after = after.map(|after| ("PX", millis(after)));
        self.set_with(key.as_ref(), value.as_ref(), ("NX", after)).await
    }

    /// Sets several `(key, value)` pairs atomically.
    pub async fn mset<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(K, V)]) -> Result<()> {
        let pairs = pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref()));
        let pairs: Vec<(&[u8], &[u8])> = pairs.collect();
        self.call(Request::write("MSET").pairs(pairs)).await
    }

    /// Adds `by` to the integer that a key holds and returns the sum. A key that doesn't exist counts as 0.
    ///
    /// # Errors
    /// [`Error::Invalid`](crate::Error::Invalid) if the key holds no integer, or the sum overflows an `i64`.
    pub async fn incr_by(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        self.call(Request::write("INCRBY").key(key.as_ref()).arg(by))
            .await
    }

    /// Deletes keys atomically and returns how many of them existed.
    pub async fn del<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<i64> {
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        self.call(Request::write("DEL").key(keys)).await
    }

    /// The number of keys that exist. A key that is given twice counts twice.
    pub async fn exists<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<i64> {
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        self.call(Request::read("EXISTS").key(keys)).await
    }

    /// Makes a key expire `after` this time, rounded down to milliseconds; 0 ms deletes it. Returns whether the key exists.
    pub async fn expire(&self, key: impl AsRef<[u8]>, after: Duration) -> Result<bool> {
        let expire = Request::write("PEXPIRE").key(key.as_ref());
        self.call(expire.arg(after.as_millis())).await
    }
}

/// Strings and keys.
impl Transaction {
    /// The number of keys that exist.
    ///
    /// # Errors
    /// As [`Transaction::read`].
    pub async fn exists(&mut self, keys: impl ToArgs) -> Result<i64> {
        self.read(Request::read("EXISTS").key(keys)).await
    }

    /// The values of several keys.
    ///
    /// # Errors
    /// As [`Transaction::read`].
    pub async fn mget<R: FromReply>(&mut self, keys: impl ToArgs) -> Result<R> {
        self.read(Request::read("MGET").key(keys)).await
    }

    /// Makes a key expire `after` this time, counted from the commit.
    pub fn expire(&mut self, key: impl ToArgs, after: Duration) {
        self.write(Request::write("PEXPIRE").key(key).arg(after.as_millis()));
    }
}

/// Strings and keys.
impl blocking::Client {
    /// The value of a key, in the type that the caller wants: `let stock: Option<i64> = client.get("stock")?`.
    pub fn get<R: FromReply>(&self, key: impl ToArgs) -> Result<R> {
        self.call(Request::read("GET").key(key))
    }

    /// The values of several keys, read atomically.
    pub fn mget<R: FromReply>(&self, keys: impl ToArgs) -> Result<R> {
        self.call(Request::read("MGET").key(keys))
    }

    /// Sets a key. Replaces a value of any type and removes the key's expiry.
    pub fn set(&self, key: impl ToArgs, value: impl ToArgs) -> Result<()> {
        self.call(Request::write("SET").key(key).arg(value))
    }

    /// Sets a key with options, such as `("EX", 60, "XX", "GET")`. The reply depends on them.
    pub fn set_with<R: FromReply>(
        &self,
        key: impl ToArgs,
        value: impl ToArgs,
        options: impl ToArgs,
    ) -> Result<R> {
        self.call(Request::write("SET").key(key).arg(value).arg(options))
    }

    /// Sets several pairs of keys and values atomically.
    pub fn mset(&self, pairs: impl ToArgs) -> Result<()> {
        self.call(Request::write("MSET").pairs(pairs))
    }

    /// Deletes keys atomically and returns how many of them existed.
    pub fn del(&self, keys: impl ToArgs) -> Result<i64> {
        self.call(Request::write("DEL").key(keys))
    }

    /// The number of keys that exist. A key that is given twice counts twice.
    pub fn exists(&self, keys: impl ToArgs) -> Result<i64> {
        self.call(Request::read("EXISTS").key(keys))
    }

    /// Makes a key expire `after` this time, rounded down to milliseconds. Returns whether the key exists.
    pub fn expire(&self, key: impl ToArgs, after: Duration) -> Result<bool> {
        self.call(Request::write("PEXPIRE").key(key).arg(after.as_millis()))
    }
}

/// Strings and keys.
impl Reads {
    /// The string that a key holds.
    pub fn get(self, key: impl ToArgs) -> Reads {
        self.read(Request::read("GET").key(key))
    }

    /// The values of several keys, as one reply.
    pub fn mget(self, keys: impl ToArgs) -> Reads {
        self.read(Request::read("MGET").key(keys))
    }

    /// The number of keys that exist.
    pub fn exists(self, keys: impl ToArgs) -> Reads {
        self.read(Request::read("EXISTS").key(keys))
    }
}

commands! { @interactive
    /// The string that a key holds. It may be absent, so the type is mostly an `Option`.
    read get<R>(key) -> R { "GET" .key(key) }
    /// The values of several keys.
    read mget<R>(keys) -> R { "MGET" .key(keys) }
    /// Sets a key to a string. Replaces a value of any type and removes the key's expiry.
    write set(key, value) -> () { "SET" .key(key).arg(value) }
    /// Sets a key with options, such as `("EX", 60, "XX", "GET")`. The reply depends on them.
    write set_with<R>(key, value, options) -> R { "SET" .key(key).arg(value).arg(options) }
    /// Sets several keys.
    write mset(pairs) -> () { "MSET" .pairs(pairs) }
    /// Deletes keys, and returns how many existed.
    write del(keys) -> i64 { "DEL" .key(keys) }
    /// How many of the keys exist.
    read exists(keys) -> i64 { "EXISTS" .key(keys) }
    /// Publishes a message with the commit, and returns the number of subscribers.
    write publish(channel, message) -> i64 { "PUBLISH" .arg(channel).arg(message) }
}
