//! Keeps keys alive while an import follows the old server.
//!
//! A session that is used lives on, because each use sets a later expiry. But its expiry in the dump may be over before the import comes
//! to the change that prolongs it, and then that change finds no key. The same happens when a connection breaks. So until the switch is
//! prepared, no key expires before a time that is far away, the *hold*. Keys that expire at the old server are deleted all the same, since
//! it sends a `DEL` for each. Then the old server is asked for the true expiry of every key that has the hold's.
//!
//! A standby must also do without its source. Its hold is [`SHIFT`], which is added to each expiry, so that the true one can be computed.

use bytes::Bytes;

use super::lapses::Lapses;
use crate::base::Millis;
use crate::client::Frame;
use crate::import::job::{Failed, Job};
use crate::import::source::Source;
use crate::import::target::{bytes, command, no_such_database, number};

/// How far away the hold is: much longer than an import follows a server.
pub(crate) const HELD_MS: Millis = 365 * 24 * 3_600_000;
/// The hold of a standby. Its source is a Quorate cluster, which sends only absolute times in milliseconds.
pub(crate) const SHIFT: Millis = 1 << 52;
/// Keys that are looked at together.
const PAGE: &str = "1000";
/// Rounds over all keys. A key can escape a round if the server renames it meanwhile.
const ROUNDS: u32 = 5;
/// What `PTTL` replies for a key that is absent or has expired.
const NO_KEY: i64 = -2;

/// When a key expires during the hold, if it truly expires `at`.
pub(crate) fn held_until(at: Millis, held: Millis) -> Millis {
    if held == SHIFT && at < SHIFT {
        at + SHIFT
    } else {
        at.max(held)
    }
}

fn is_held(at: Millis, held: Millis) -> bool {
    at == held || held == SHIFT && (SHIFT..2 * SHIFT).contains(&at)
}

fn time(text: &[u8]) -> Option<Millis> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// What replaces an early expiry.
fn until(early: &[u8], held: Millis) -> Bytes {
    held_until(time(early).unwrap_or(0), held).to_string().into()
}

/// Replaces the expiry that a command sets if it is before the hold. Servers before Redis 7 send times that count from now on; those are
/// always replaced, since it isn't known when now was.
pub(crate) fn hold(words: &mut Vec<Bytes>, held: Millis) {
    let is_early = |text: &Bytes, factor: Millis| {
        time(text).is_some_and(|at| at > 0 && at.saturating_mul(factor) < held)
    };
    let Some((name, args)) = words.split_first_mut() else {
        return;
    };
    match (name.to_ascii_uppercase().as_slice(), args) {
        (b"PEXPIREAT" | b"EXPIRE" | b"PEXPIRE", [_, at, ..]) if is_early(at, 1) => {
            *name = Bytes::from_static(b"PEXPIREAT");
            *at = until(at, held);
        }
        (b"EXPIREAT", [_, at, ..]) if is_early(at, 1000) => {
            *name = Bytes::from_static(b"PEXPIREAT");
            *at = until(at, held);
        }
        (b"RESTORE", [_, at, _, options @ ..]) if is_early(at, 1) => {
            let is_absolute = options.iter().any(|word| word.eq_ignore_ascii_case(b"ABSTTL"));
            *at = until(at, held);
            if !is_absolute {
                words.push(Bytes::from_static(b"ABSTTL"));
            }
        }
        (b"SETEX" | b"PSETEX", [key, _, value]) => {
            let set = [Bytes::from_static(b"SET"), key.clone(), value.clone()];
            *words = set
                .into_iter()
                .chain([Bytes::from_static(b"PXAT"), held.to_string().into()])
                .collect();
        }
        (b"SET", [_, _, options @ ..]) => hold_option(options, held, is_early),
        (b"MSETEX", [count, rest @ ..]) => {
            let count: Option<usize> = std::str::from_utf8(count).ok().and_then(|text| text.parse().ok());
            let options = count.and_then(|count| rest.get_mut(count.checked_mul(2)?..));
            hold_option(options.unwrap_or_default(), held, is_early);
        }
        _ => {}
    }
}

/// Replaces an early expiry among the options of `SET` and its relatives.
fn hold_option(options: &mut [Bytes], held: Millis, is_early: impl Fn(&Bytes, Millis) -> bool) {
    for place in 1..options.len() {
        let is_early = match options[place - 1].to_ascii_uppercase().as_slice() {
            b"PXAT" | b"EX" | b"PX" => is_early(&options[place], 1),
            b"EXAT" => is_early(&options[place], 1000),
            _ => false,
        };
        if is_early {
            options[place - 1] = Bytes::from_static(b"PXAT");
            options[place] = until(&options[place], held);
        }
    }
}

/// The cursor and the keys in a reply to `SCAN`.
pub(crate) fn scanned(page: &Frame) -> Result<(&Bytes, Vec<&Bytes>), Failed> {
    if let Frame::Array { data, .. } = page
        && let [cursor, Frame::Array { data: keys, .. }] = &data[..]
        && let Some(cursor) = bytes(cursor)
    {
        return Ok((cursor, keys.iter().filter_map(bytes).collect()));
    }
    Err(Failed::told("the cluster's reply to SCAN isn't a page of keys"))
}

/// Gives keys their true expiry, page by page.
pub(crate) struct Release {
    held: Millis,
    database: u16,
    cursor: Bytes,
    /// Keys with the hold's expiry in this round.
    found: usize,
    rounds: u32,
}

impl Release {
    pub(crate) fn new(held: Millis) -> Release {
        Release {
            held,
            database: 0,
            cursor: Bytes::from_static(b"0"),
            found: 0,
            rounds: 0,
        }
    }

    /// Asks the source for the expiry of the next keys. Returns true when no key has the hold's any more.
    pub(crate) async fn page(
        &mut self,
        job: &Job<'_>,
        source: &mut Source,
        lapses: &mut Lapses,
    ) -> Result<bool, Failed> {
        let database = self.database;
        let Some(held) = self.next_held(job).await? else {
            self.rounds += 1;
            return Ok(std::mem::take(&mut self.found) == 0 || self.rounds == ROUNDS);
        };
        let names = held.into_iter().map(|(key, _)| (database, key));
        let held: Vec<_> = names.filter(|name| !lapses.late.contains(name)).collect();
        self.found += held.len();
        release(held, job, source, lapses).await?;
        Ok(false)
    }

    /// Gives all keys of a standby their true expiry, without its source. This may be repeated.
    pub(crate) async fn unshift(mut self, job: &Job<'_>) -> Result<(), Failed> {
        loop {
            let database = self.database;
            let Some(held) = self.next_held(job).await? else {
                return Ok(());
            };
            let set = |(key, at): &(Bytes, Millis)| {
                command(&[&b"PEXPIREAT"[..], key, (at - SHIFT).to_string().as_bytes()])
            };
            if !held.is_empty() {
                job.target
                    .execute(database, &held.iter().map(set).collect::<Vec<_>>())
                    .await?;
            }
        }
    }

    /// The held keys in the next page of the current database, with their expiries. `None` at the end of a round over all databases.
    async fn next_held(&mut self, job: &Job<'_>) -> Result<Option<Vec<(Bytes, Millis)>>, Failed> {
        let client = match job.target.client(self.database).await {
            Err(error) if no_such_database(&error) => {
                self.database = 0;
                return Ok(None);
            }
            client => client?,
        };
        let scan = [&b"SCAN"[..], &self.cursor[..], b"COUNT", PAGE.as_bytes()];
        let page = client.command(&scan, false).await?;
        let (cursor, keys) = scanned(&page)?;
        let held = self.held_among(&keys, job).await?;
        self.cursor = cursor.clone();
        if self.cursor == "0" {
            self.database += 1;
        }
        Ok(Some(held))
    }

    /// Those keys that have the hold's expiry.
    async fn held_among(&self, keys: &[&Bytes], job: &Job<'_>) -> Result<Vec<(Bytes, Millis)>, Failed> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let ask = |key: &&Bytes| command(&[&b"PEXPIRETIME"[..], &key[..]]);
        let asked: Vec<_> = keys.iter().map(ask).collect();
        let times = job.target.execute(self.database, &asked).await?;
        let times = times.iter().map(|time| Millis::try_from(number(time)?).ok());
        let all = keys
            .iter()
            .zip(times)
            .filter_map(|(&key, at)| Some((key.clone(), at?)));
        Ok(all.filter(|(_, at)| is_held(*at, self.held)).collect())
    }
}

/// Gives keys of one database the expiry that they have at the source.
async fn release(
    keys: Vec<(u16, Bytes)>,
    job: &Job<'_>,
    source: &mut Source,
    lapses: &mut Lapses,
) -> Result<(), Failed> {
    let (mut set, mut database) = (Vec::new(), 0);
    for batch in source.batches(keys) {
        database = batch.database;
        let old = &mut source.masters[batch.master].old;
        let times = old.times_to_live(database, &batch.keys).await?;
        let now = job.now();
        for (key, left) in batch.keys.iter().zip(times) {
            // A key without expiry there gets the change that made it so. For an expired one, a paused master or a replica sends none.
            if left == NO_KEY {
                lapses.late.insert((database, key.clone()));
            } else if let Ok(left) = u64::try_from(left) {
                lapses.expires(database, key, now + left, now);
                set.push(command(&[
                    &b"PEXPIREAT"[..],
                    key,
                    (now + left).to_string().as_bytes(),
                ]));
            }
        }
    }
    if !set.is_empty() {
        job.target.execute(database, &set).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_expiries_are_put_off_and_others_stay() {
        let held = |line: &str| {
            let mut words: Vec<Bytes> = line
                .split(' ')
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect();
            hold(&mut words, 5000);
            let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
            words.join(" ")
        };
        for (line, expected) in [
            ("PEXPIREAT k 4999", "PEXPIREAT k 5000"),
            ("PEXPIREAT k 5001 GT", "PEXPIREAT k 5001 GT"),
            ("expireat k 4", "PEXPIREAT k 5000"),
            ("SET k v PXAT 7 KEEPTTL", "SET k v PXAT 5000 KEEPTTL"),
            ("SET k v exat 4", "SET k v PXAT 5000"),
            ("SET pxat 7", "SET pxat 7"),
            ("MSETEX 2 px 7 b 8 PXAT 9", "MSETEX 2 px 7 b 8 PXAT 5000"),
            ("RESTORE k 9 x REPLACE ABSTTL", "RESTORE k 5000 x REPLACE ABSTTL"),
            ("RESTORE k 9 x", "RESTORE k 5000 x ABSTTL"),
            // As servers before Redis 7 send them.
            ("EXPIRE k 9", "PEXPIREAT k 5000"),
            ("EXPIRE k -1", "EXPIRE k -1"),
            ("SETEX k 9 v", "SET k v PXAT 5000"),
            ("SET k v EX 9 NX", "SET k v PXAT 5000 NX"),
            ("INCR k", "INCR k"),
        ] {
            assert_eq!(held(line), expected);
        }
    }
}
