//! Some dozens of keys of one slot, stored compactly. A page is what the first write after a snapshot or backup copies.
//!
//! ```text
//!  heads      16 bytes for each key, sorted by a few bits of the name's hash: version, uses, and where the rest is
//!  records    names and values one after another, if both are short and the value is a string, a document or a packed collection
//!  apart      all other keys
//!  expiries   a time for each head, or nothing if no key of the page has had one
//! ```
//!
//! All four have their exact size. The allocator's size classes keep most changes of the size in place. A replaced record leaves a hole,
//! and the records are copied when holes are an eighth of them.
//!
//! A database's index of expiries has only the key of each page that expires first. The methods that change a page keep it so.

mod stored;

use std::borrow::Cow;
use std::hint::black_box;
use std::sync::atomic::{AtomicU32, Ordering};

pub use self::stored::Stored;
use super::object::Record;
use crate::values::{Key, Value, ValueRef, allocated};
use quorate_base::Millis;

/// Keys by the time at which something of them expires.
pub(super) type Expiries = imbl::OrdSet<(Millis, Key)>;

/// The number after the forms of [`ValueRef::to_record`]: the key is stored apart.
const APART: u32 = 7;
const AT_BITS: u32 = 21;
/// A page is split long before it has that many bytes of records, unless its keys' hashes collide.
const AT_MAX: usize = (1 << AT_BITS) - 1;

#[derive(Debug)]
struct Head {
    /// In the format of `access.rs`. Atomic, because reads record their use through a shared reference.
    uses: AtomicU32,
    version_low: u32,
    /// From the top: the high 8 bits of the version, 3 bits for the form, and the position in `records` or `apart`.
    rest: u32,
    tag: u16,
    name_len: u8,
    value_len: u8,
}

const _: () = assert!(size_of::<Head>() == 16);

impl Head {
    fn form(&self) -> u32 {
        self.rest >> AT_BITS & 7
    }

    fn at(&self) -> usize {
        self.rest as usize & AT_MAX
    }

    fn place(&mut self, form: u32, at: usize) {
        self.rest = self.rest & 0xff00_0000 | form << AT_BITS | at as u32;
    }

    fn set_version(&mut self, version: u64) {
        self.version_low = version as u32;
        self.rest = self.rest & 0x00ff_ffff | ((version >> 32) as u32) << 24;
    }

    fn record_len(&self) -> usize {
        usize::from(self.name_len) + usize::from(self.value_len)
    }
}

impl Clone for Head {
    fn clone(&self) -> Head {
        Head {
            uses: self.uses.load(Ordering::Relaxed).into(),
            ..*self
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Page {
    heads: Box<[Head]>,
    records: Box<[u8]>,
    apart: Box<[(Key, Value)]>,
    /// 0: the key doesn't expire.
    expiries: Box<[Millis]>,
    /// Bytes of `records` that no head refers to.
    holes: u32,
    /// One more than the position of the key that expires first. 0: none does.
    first: u32,
}

/// The form and the bytes of a value that can be a record with this name.
fn as_record<'a>(name: &[u8], value: ValueRef<'a>) -> Option<(u32, Cow<'a, [u8]>)> {
    value.to_record().filter(|_| u8::try_from(name.len()).is_ok())
}

/// A record's share of its page's header and of the free blocks between pages, as `benches/capacity/memory.py` measures it.
const UNUSED_BYTES: usize = 10;

/// See [`cost`](super::cost).
pub(super) fn memory_of(name: &[u8], value: ValueRef<'_>, expires: bool) -> usize {
    let own = size_of::<Head>() + name.len() + usize::from(expires) * size_of::<Millis>();
    match as_record(name, value) {
        Some((_, bytes)) => allocated(own + bytes.len()) + UNUSED_BYTES,
        None => allocated(own + size_of::<(Key, Value)>()) + value.memory(),
    }
}

/// Changes a boxed slice, which grows by up to `more` elements.
fn resize<T, R>(slice: &mut Box<[T]>, more: usize, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
    let mut all = std::mem::take(slice).into_vec();
    all.reserve_exact(more);
    let result = change(&mut all);
    *slice = all.into_boxed_slice();
    result
}

/// Bits of a name's hash that the choice of its page doesn't depend on.
pub(super) fn tag_of(hash: u64) -> u16 {
    hash as u16
}

impl Page {
    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    pub(super) fn at(&self, at: usize) -> Stored<'_> {
        Stored { page: self, at }
    }

    /// All keys, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = Stored<'_>> {
        (0..self.len()).map(|at| self.at(at))
    }

    /// Where a tag would be if tags were spread evenly.
    fn guess(&self, tag: u16) -> usize {
        (usize::from(tag) * self.len()) >> u16::BITS
    }

    /// The position of the first head that has this tag or a higher one.
    fn seek(&self, tag: u16) -> usize {
        let mut at = self.guess(tag);
        while self.heads.get(at).is_some_and(|head| head.tag < tag) {
            at += 1;
        }
        while at > 0 && self.heads[at - 1].tag >= tag {
            at -= 1;
        }
        at
    }

    /// The position of a key, or else where it belongs.
    pub(super) fn find(&self, name: &[u8], tag: u16) -> Result<usize, usize> {
        let start = self.seek(tag);
        let mut alike = (start..self.len()).take_while(|&at| self.heads[at].tag == tag);
        alike.find(|&at| self.at(at).name() == name).ok_or(start)
    }

    /// Loads the heads near a tag into the processor's cache.
    pub(super) fn warm_head(&self, tag: u16) {
        black_box(self.heads.get(self.guess(tag)).map(|head| head.tag));
    }

    /// The key that probably has this tag, found without a look at its name.
    pub(super) fn probably(&self, tag: u16) -> Option<Stored<'_>> {
        let at = self.seek(tag);
        (self.heads.get(at)?.tag == tag).then(|| self.at(at))
    }

    /// Adds a key at the position that [`Page::find`] has returned.
    pub(super) fn insert(
        &mut self,
        at: usize,
        (name, tag): (&[u8], u16),
        record: Record<'_>,
        index: &mut Expiries,
    ) {
        let mut head = Head {
            uses: AtomicU32::new(0),
            version_low: 0,
            rest: 0,
            tag,
            name_len: 0,
            value_len: 0,
        };
        head.set_version(record.version);
        resize(&mut self.heads, 1, |heads| heads.insert(at, head));
        if !self.expiries.is_empty() {
            resize(&mut self.expiries, 1, |expiries| expiries.insert(at, 0));
        }
        self.first += u32::from(self.first as usize > at);
        self.store(at, name, record.value);
        self.set_expiry(at, record.expires, index);
    }

    /// Replaces all that a key has but its uses. Returns the old value if that was stored apart.
    pub(super) fn replace(
        &mut self,
        at: usize,
        name: &[u8],
        record: Record<'_>,
        index: &mut Expiries,
    ) -> Option<Value> {
        let head = &mut self.heads[at];
        head.set_version(record.version);
        let old = match as_record(name, record.value) {
            Some((form, bytes)) if head.form() != APART && bytes.len() == usize::from(head.value_len) => {
                head.place(form, head.at());
                self.records[head.at() + name.len()..][..bytes.len()].copy_from_slice(&bytes);
                None
            }
            None if head.form() == APART => Some(std::mem::replace(
                &mut self.apart[head.at()].1,
                record.value.to_value(),
            )),
            _ => {
                let old = self.release(at);
                self.store(at, name, record.value);
                self.compact_if_due();
                old
            }
        };
        self.set_expiry(at, record.expires, index);
        old
    }

    /// Changes a key's value. `edit` also returns whether it has changed it; then the key gets this version.
    pub(super) fn edit<R>(
        &mut self,
        at: usize,
        name: &[u8],
        version: u64,
        edit: impl FnOnce(&mut Value) -> (R, bool),
    ) -> (R, bool) {
        let (is_apart, position) = (self.heads[at].form() == APART, self.heads[at].at());
        let mut copy = (!is_apart).then(|| self.at(at).value().to_value());
        let value = copy.as_mut().unwrap_or_else(|| &mut self.apart[position].1);
        let (result, changed) = edit(value);
        if changed {
            if is_apart && as_record(name, value.view()).is_some() {
                copy = Some(value.clone());
            }
            self.heads[at].set_version(version);
            if let Some(value) = copy {
                let record = Record {
                    value: value.view(),
                    expires: self.at(at).expires(),
                    version,
                };
                // The expiry stays, so the index isn't touched.
                self.replace(at, name, record, &mut Expiries::new());
            }
        }
        (result, changed)
    }

    /// Removes a key. Returns its value if that was stored apart.
    pub(super) fn remove(&mut self, at: usize, index: &mut Expiries) -> Option<Value> {
        self.set_expiry(at, None, index);
        let old = self.release(at);
        resize(&mut self.heads, 0, |heads| heads.remove(at));
        if self.first == 0 {
            self.expiries = Box::default();
        } else {
            resize(&mut self.expiries, 0, |expiries| expiries.remove(at));
        }
        self.first -= u32::from(self.first as usize > at);
        self.compact_if_due();
        old
    }

    /// Stores a name and value for a head that refers to none.
    fn store(&mut self, at: usize, name: &[u8], value: ValueRef<'_>) {
        let head = &mut self.heads[at];
        match as_record(name, value).filter(|_| self.records.len() <= AT_MAX) {
            Some((form, bytes)) => {
                head.place(form, self.records.len());
                (head.name_len, head.value_len) = (name.len() as u8, bytes.len() as u8);
                resize(&mut self.records, head.record_len(), |records| {
                    records.extend_from_slice(name);
                    records.extend_from_slice(&bytes);
                });
            }
            None => {
                head.place(APART, self.apart.len());
                resize(&mut self.apart, 1, |apart| {
                    apart.push((Key::from(name), value.to_value()));
                });
            }
        }
    }

    /// Gives up the name and value of a head. Returns the value if it was stored apart.
    fn release(&mut self, at: usize) -> Option<Value> {
        let head = &mut self.heads[at];
        let (form, position) = (head.form(), head.at());
        self.holes += head.record_len() as u32;
        (head.name_len, head.value_len) = (0, 0);
        head.place(0, 0);
        if form != APART {
            return None;
        }
        let (_, value) = resize(&mut self.apart, 0, |apart| apart.swap_remove(position));
        let last = self.apart.len();
        let mut heads = self.heads.iter_mut();
        if let Some(moved) = heads.find(|head| head.form() == APART && head.at() == last) {
            moved.place(APART, position);
        }
        Some(value)
    }

    fn compact_if_due(&mut self) {
        if self.holes as usize <= self.records.len() / 8 {
            return;
        }
        let mut records = Vec::with_capacity(self.records.len() - self.holes as usize);
        for head in self.heads.iter_mut().filter(|head| head.form() != APART) {
            let record = &self.records[head.at()..][..head.record_len()];
            head.place(head.form(), records.len());
            records.extend_from_slice(record);
        }
        (self.records, self.holes) = (records.into_boxed_slice(), 0);
    }

    fn set_expiry(&mut self, at: usize, expires: Option<Millis>, index: &mut Expiries) {
        let expires = expires.map(|time| time.max(1));
        if self.at(at).expires() == expires {
            return;
        }
        let was_first = self.first as usize == at + 1;
        let is_first = expires.is_some_and(|time| {
            let first = self.first().map(|first| (self.expiries[first.at], first));
            first.is_none_or(|(other, first)| {
                time < other || time == other && self.at(at).name() < first.name()
            })
        });
        if was_first || is_first {
            self.leave(index);
        }
        if self.expiries.is_empty() {
            self.expiries = vec![0; self.len()].into();
        }
        self.expiries[at] = expires.unwrap_or(0);
        if was_first || is_first {
            let first = if is_first {
                Some(self.at(at))
            } else {
                self.first_after(None)
            };
            self.first = first.map_or(0, |first| first.at as u32 + 1);
            self.enter(index);
        }
    }

    fn first(&self) -> Option<Stored<'_>> {
        Some(self.at(self.first.checked_sub(1)? as usize))
    }

    /// The first key in the order of expiry that comes after this position. Names are read only where times are equal.
    fn first_after(&self, after: Option<(Millis, &[u8])>) -> Option<Stored<'_>> {
        let (time, name) = after.unwrap_or((0, &[]));
        let times = self.expiries.iter().copied().enumerate();
        let later =
            times.filter(|&(at, own)| own > time || own == time && own > 0 && self.at(at).name() > name);
        let by_name = |one: usize, other: usize| self.at(one).name().cmp(self.at(other).name());
        let first = later.min_by(|one, other| one.1.cmp(&other.1).then_with(|| by_name(one.0, other.0)));
        first.map(|(at, _)| self.at(at))
    }

    fn index_entry(&self) -> Option<(Millis, Key)> {
        let (time, name) = self.first()?.expiry()?;
        Some((time, Key::from(name)))
    }

    fn enter(&self, index: &mut Expiries) {
        index.extend(self.index_entry());
    }

    /// Takes the page out of the index of expiries.
    pub(super) fn leave(&self, index: &mut Expiries) {
        if let Some(entry) = self.index_entry() {
            index.remove(&entry);
        }
    }

    /// A new page with copies of these keys, which it adds to the index.
    pub(super) fn of(mut keys: Vec<Stored<'_>>, index: &mut Expiries) -> Page {
        keys.sort_by_key(|key| key.head().tag);
        let mut page = Page {
            heads: keys.iter().map(|key| key.head().clone()).collect(),
            ..Page::default()
        };
        let mut records = Vec::with_capacity(keys.iter().map(|key| key.head().record_len()).sum());
        let mut apart = Vec::new();
        for (head, key) in page.heads.iter_mut().zip(&keys) {
            if head.form() == APART || records.len() > AT_MAX {
                head.place(APART, apart.len());
                (head.name_len, head.value_len) = (0, 0);
                apart.push((Key::from(key.name()), key.value().to_value()));
            } else {
                let record = &key.page.records[head.at()..][..head.record_len()];
                head.place(head.form(), records.len());
                records.extend_from_slice(record);
            }
        }
        (page.records, page.apart) = (records.into(), apart.into());
        if keys.iter().any(|key| key.expires().is_some()) {
            page.expiries = keys.iter().map(|key| key.expires().unwrap_or(0)).collect();
            page.first = page.first_after(None).map_or(0, |first| first.at as u32 + 1);
            page.enter(index);
        }
        page
    }
}
