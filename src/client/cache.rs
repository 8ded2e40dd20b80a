//! Copies of replies, which a client keeps until a node tells that their key was written: `CLIENT TRACKING`.
//!
//! ```text
//!  read ─▶ a place for its key ─▶ node ─▶ reply ─▶ kept if the place is still there
//!                 ▲
//!                 └── removed: by the node's message, after writes of this client, when a connection ends, and by age
//! ```
//!
//! A node sends its message behind the replies that it makes outdated, and the link's task removes the place at once. So a reply that comes
//! too late finds no place.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{COMMANDS, Request, Value};

/// The highest age of a copy. It matters if a connection is dead and nobody has noticed yet.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Memory for a place or a value, beside its text.
const OVERHEAD: usize = 128;

/// Commands whose replies depend only on what their key holds.
static CACHED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let all = COMMANDS.iter().copied().flatten();
    all.filter_map(|&(_, name, is_cached)| is_cached.then_some(name))
        .collect()
});

/// What is known of a key.
struct Copies {
    /// Differs from that of an earlier place for the same key.
    id: u64,
    since: Instant,
    bytes: usize,
    /// By the encoded request.
    replies: HashMap<Bytes, Value>,
}

#[derive(Default)]
struct Places {
    last_id: u64,
    bytes: usize,
    by_key: HashMap<Bytes, Copies>,
    /// Keys and ids of the places, also of removed ones. The oldest is the first.
    by_age: VecDeque<(Bytes, u64)>,
}

pub(super) struct Cache {
    pub bytes_max: usize,
    places: Mutex<Places>,
}

/// Where a reply can be kept.
pub(super) struct CacheSlot {
    key: Bytes,
    id: u64,
}

/// The key of a request whose reply can be kept.
pub(super) fn key_of(request: &Request) -> Option<&[u8]> {
    let mut keys = request.keys();
    let key = keys.next()?;
    let is_cached = keys.next().is_none() && CACHED.contains(request.name());
    is_cached.then_some(key)
}

/// A copy that shares no memory with the input, which is much larger, and its size.
fn copied(value: &Value) -> (Value, usize) {
    let all = |values: &[Value]| {
        let (values, sizes): (Vec<Value>, Vec<usize>) = values.iter().map(copied).unzip();
        (values, sizes.iter().sum::<usize>() + OVERHEAD)
    };
    match value {
        Value::Text(text) => (Value::Text(Bytes::copy_from_slice(text)), text.len() + OVERHEAD),
        Value::Array(values) => {
            let (values, size) = all(values);
            (Value::Array(values), size)
        }
        Value::Set(values) => {
            let (values, size) = all(values);
            (Value::Set(values), size)
        }
        Value::Map(pairs) => {
            let (keys, values): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
            let ((keys, more), (values, size)) = (all(&keys), all(&values));
            (Value::Map(keys.into_iter().zip(values).collect()), size + more)
        }
        // Values of other types are short, and share no memory with the input.
        other => (other.clone(), OVERHEAD),
    }
}

impl Places {
    fn remove(&mut self, key: &[u8]) {
        if let Some(copies) = self.by_key.remove(key) {
            self.bytes -= copies.bytes;
        }
    }

    /// Removes the places that are too old, and the oldest while there are too many.
    fn make_room(&mut self, bytes_max: usize, now: Instant) {
        while let Some((key, id)) = self.by_age.front() {
            let copies = self.by_key.get(key).filter(|copies| copies.id == *id);
            if copies.is_some_and(|copies| copies.since + AGE_MAX > now && self.bytes <= bytes_max) {
                return;
            }
            let (is_there, key) = (copies.is_some(), key.clone());
            self.by_age.pop_front();
            if is_there {
                self.remove(&key);
            }
        }
    }
}

impl Cache {
    pub(crate) fn new(bytes_max: usize) -> Cache {
        Cache {
            bytes_max,
            places: Mutex::default(),
        }
    }

    /// The copy of the reply, or else the place for it.
    pub(crate) fn find(&self, key: &[u8], request: &Request) -> Result<Value, CacheSlot> {
        let now = Instant::now();
        let mut places = self.places.lock();
        places.make_room(self.bytes_max, now);
        if let Some((key, copies)) = places.by_key.get_key_value(key) {
            let copy = copies.replies.get(request.encoded()).cloned();
            return copy.ok_or_else(|| CacheSlot {
                key: key.clone(),
                id: copies.id,
            });
        }
        places.last_id += 1;
        let (key, id) = (Bytes::copy_from_slice(key), places.last_id);
        let bytes = 2 * key.len() + OVERHEAD;
        let copies = Copies {
            id,
            since: now,
            bytes,
            replies: HashMap::new(),
        };
        places.bytes += bytes;
        places.by_key.insert(key.clone(), copies);
        places.by_age.push_back((key.clone(), id));
        Err(CacheSlot { key, id })
    }

    /// Keeps a reply, if nothing has removed its place meanwhile.
    pub(crate) fn keep(&self, place: &CacheSlot, request: &Request, reply: &Value) {
        let (reply, size) = copied(reply);
        // A value this large would displace too many others.
        if size > self.bytes_max / 8 {
            return;
        }
        let request = Bytes::copy_from_slice(request.encoded());
        let size = size + request.len();
        let mut places = self.places.lock();
        let Places { bytes, by_key, .. } = &mut *places;
        let there = by_key.get_mut(&place.key).filter(|copies| copies.id == place.id);
        // Another task may have kept it.
        if let Some(copies) = there
            && copies.replies.insert(request, reply).is_none()
        {
            copies.bytes += size;
            *bytes += size;
        }
        places.make_room(self.bytes_max, Instant::now());
    }

    /// Removes a key, or with `None` all.
    pub(crate) fn forget(&self, key: Option<&[u8]>) {
        let mut places = self.places.lock();
        match key {
            Some(key) => places.remove(key),
            None => {
                let last_id = places.last_id;
                *places = Places {
                    last_id,
                    ..Places::default()
                };
            }
        }
    }

    /// Takes a message that answers no request.
    pub(crate) fn hear(&self, message: &[Value]) {
        let [kind, keys] = message else {
            return;
        };
        if kind.text().is_none_or(|kind| &kind[..] != b"invalidate") {
            return;
        }
        match keys {
            Value::Array(keys) => {
                for key in keys.iter().filter_map(Value::text) {
                    self.forget(Some(key));
                }
            }
            _ => self.forget(None),
        }
    }
}

/// Forgets what writes change, when it is dropped: they have ended then, or their caller doesn't wait for them.
pub(super) struct Writes<'a> {
    cache: &'a Cache,
    /// `None` if it isn't known what they change.
    keys: Vec<Option<Bytes>>,
}

impl Cache {
    pub(crate) fn writes<'a>(&self, requests: impl IntoIterator<Item = &'a Request>) -> Writes<'_> {
        let mut keys = Vec::new();
        for request in requests.into_iter().filter(|request| !request.is_plain_read()) {
            let before = keys.len();
            keys.extend(request.keys().map(|key| Some(Bytes::copy_from_slice(key))));
            if keys.len() == before {
                keys.push(None);
            }
        }
        Writes { cache: self, keys }
    }
}

impl Drop for Writes<'_> {
    fn drop(&mut self) {
        for key in &self.keys {
            self.cache.forget(key.as_deref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(key: &str) -> Request {
        Request::read("GET").key(key)
    }

    /// Whether a reply that comes after `meanwhile` is kept.
    fn is_kept(cache: &Cache, meanwhile: impl FnOnce()) -> bool {
        let request = get("k");
        let Err(place) = cache.find(b"k", &request) else {
            return true;
        };
        meanwhile();
        cache.keep(&place, &request, &Value::Int(1));
        cache.find(b"k", &request).is_ok()
    }

    #[test]
    fn only_replies_that_depend_on_one_key_are_kept() {
        assert_eq!(key_of(&get("k")), Some(&b"k"[..]));
        assert_eq!(key_of(&Request::read("EXISTS").key(["a", "b"])), None);
        assert_eq!(key_of(&Request::read("PTTL").key("k")), None);
        assert_eq!(key_of(&Request::read("DBSIZE")), None);
    }

    /// Fails if a reply that was under way during a write is kept for later reads.
    #[test]
    fn a_reply_is_not_kept_if_its_key_was_written_meanwhile() {
        let text = |text: &'static str| Value::Text(text.into());
        let told = |keys: Value| [text("invalidate"), keys];
        let cache = Cache::new(1 << 20);
        assert!(!is_kept(&cache, || cache.hear(&told(Value::Array(vec![text("k")])))));
        assert!(!is_kept(&cache, || cache.hear(&told(Value::Nil))));
        let send = |request: Request| drop(cache.writes([&request]));
        assert!(!is_kept(&cache, || send(Request::write("INCR").key("k"))));
        assert!(!is_kept(&cache, || send(Request::write("FLUSHALL"))));
        assert!(is_kept(&cache, || send(get("k"))));
    }

    #[tokio::test(start_paused = true)]
    async fn copies_are_bounded_in_memory_and_age() {
        let cache = Cache::new(1 << 20);
        for number in 0..100 {
            let request = get(&number.to_string());
            if let Err(place) = cache.find(number.to_string().as_bytes(), &request) {
                cache.keep(&place, &request, &Value::Text(vec![0_u8; 50_000].into()));
            }
            assert!(cache.places.lock().bytes <= 1 << 20);
        }
        assert!(cache.find(b"99", &get("99")).is_ok() && cache.find(b"0", &get("0")).is_err());
        tokio::time::advance(AGE_MAX).await;
        assert!(cache.find(b"99", &get("99")).is_err());
        assert_eq!(cache.places.lock().by_key.len(), 1);
    }
}
