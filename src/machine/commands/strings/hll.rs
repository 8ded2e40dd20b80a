//! HyperLogLog (`PFADD`, `PFCOUNT`, `PFMERGE`): estimates how many different elements were added, with a standard error
//! of 0.81 %. The strings have Redis's format, so that each can read the other's.
//!
//! Flajolet, Fusy, Gandouet, Meunier, "HyperLogLog: the analysis of a near-optimal cardinality estimation algorithm",
//! 2007. The estimate is algorithm 6 of Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017.

use std::cell::RefCell;

use bytes::Bytes;
use murmur2::murmur64a;

use super::current;
use crate::commands::args::Args;
use crate::commands::{Command, Done, View};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::values::{Blob, Text};
use quorate_base::{Millis, Reply};

/// The work to decode, encode or count all registers.
const REGISTERS_ITEMS: usize = 16;

commands! {
    "pfadd" "Adds elements to those whose number is estimated." {
        run: Called(pfadd), arity: -2, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "pfadd"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hll x#; linear: hll (x#)",
        since: Rules::FIRST, version: "2.8.9", group: "hyperloglog", acl: &[HyperLogLog, Fast], tags: &[], docs: AS_REDIS,
    }
    "pfcount" "Estimates how many different elements were added to any of the keys." {
        run: Called(pfcount), arity: -2, keys: At(&[keys_from(1, -1, 1, "RW access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(items),
        examples: "flat: hll; linear: (hll:#)/10",
        since: Rules::FIRST, version: "2.8.9", group: "hyperloglog", acl: &[HyperLogLog, Slow], tags: &[], docs: AS_REDIS,
    }
    "pfmerge" "Adds to the first key what was added to the others." {
        run: Called(pfmerge), arity: -2, keys: At(&[key_at(1, "RW access insert"), keys_from(2, -1, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Always(Events::STRING, "pfadd"), Verbatim), misses: EachKey, reply: AnySize,
        work: Computed(items),
        examples: "flat: new hll; linear: new (hll:#)/10",
        since: Rules::FIRST, version: "2.8.9", group: "hyperloglog", acl: &[HyperLogLog, Slow], tags: &[], docs: AS_REDIS,
    }
}

const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// Number of bits in a hash besides the index of its register.
const RUN_BITS: usize = 50;
const SEED: u64 = 0xadc8_3b19;

/// Magic, encoding, three unused bytes, and eight bytes for a cached estimate. The last byte marks it as invalid:
/// estimates are not stored here.
const HEADER: [u8; 16] = *b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const KIND_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// Longer sparse encodings are replaced by the dense one.
const SPARSE_BYTES_MAX: usize = 3000;
/// The highest register value that the sparse encoding can represent.
const SPARSE_VALUE_MAX: u8 = 32;

type Registers = Vec<u8>;

/// The items for merging the keys. The longest sparse encoding takes as long as the dense one.
fn items(command: &Command, keyspace: &Keyspace) -> usize {
    let bytes = command
        .values(keyspace)
        .map(|value| value.weight().min(SPARSE_BYTES_MAX));
    REGISTERS_ITEMS + bytes.sum::<usize>() * REGISTERS_ITEMS / SPARSE_BYTES_MAX
}

fn invalid() -> Reply {
    Reply::err("WRONGTYPE Key is not a valid HyperLogLog string value.")
}

fn corrupted() -> Reply {
    Reply::err("INVALIDOBJ Corrupted HLL object detected")
}

/// Decodes the registers in a string; also returns whether their encoding is dense.
fn decode(bytes: &[u8]) -> Result<(Registers, bool), Reply> {
    let mut registers = vec![0; REGISTERS];
    let is_dense = merge(&mut registers, bytes)?;
    Ok((registers, is_dense))
}

/// Raises registers to those in a string; returns whether its encoding is dense.
fn merge(registers: &mut [u8], bytes: &[u8]) -> Result<bool, Reply> {
    let (header, body) = bytes.split_at_checked(HEADER.len()).ok_or_else(invalid)?;
    if header[..KIND_AT] != HEADER[..KIND_AT] || header[KIND_AT] > SPARSE {
        return Err(invalid());
    }
    if header[KIND_AT] == SPARSE {
        return merge_sparse(registers, body).map(|()| false);
    }
    if body.len() != DENSE_BYTES {
        return Err(invalid());
    }
    let (eights, _) = registers.as_chunks_mut::<8>();
    for (eight, six) in eights.iter_mut().zip(body.as_chunks::<6>().0) {
        let bits = u64::from_le_bytes([six[0], six[1], six[2], six[3], six[4], six[5], 0, 0]);
        *eight = higher_bytes(u64::from_le_bytes(*eight), spread(bits)).to_le_bytes();
    }
    Ok(true)
}

/// The steps from eight registers of six bits to eight bytes: which bits move up, and how far.
const SPREADING: [(u64, u32); 3] = [
    (0xffff_ff00_0000, 8),
    (0x00ff_f000_00ff_f000, 4),
    (0x0fc0_0fc0_0fc0_0fc0, 2),
];

fn spread(bits: u64) -> u64 {
    SPREADING
        .iter()
        .fold(bits, |word, (mask, by)| (word & !mask) | ((word & mask) << by))
}

/// The reverse of [`spread`].
fn gathered(bytes: u64) -> u64 {
    SPREADING.iter().rfold(bytes, |word, (mask, by)| {
        (word & !(mask << by)) | ((word >> by) & mask)
    })
}

/// The higher of each pair of bytes, which must be below 128.
fn higher_bytes(one: u64, other: u64) -> u64 {
    const TOPS: u64 = u64::from_le_bytes([0x80; 8]);
    // A byte keeps its top bit unless the other one is higher.
    let leads = (one | TOPS).wrapping_sub(other);
    let tops = leads & TOPS;
    other.wrapping_add(leads & tops.wrapping_sub(tops >> 7))
}

/// A register of the dense encoding, which has six bits for each.
fn register(body: &[u8], n: usize) -> u8 {
    let (byte, shift) = (n * 6 / 8, n * 6 % 8);
    let both = u16::from_le_bytes([body[byte], body.get(byte + 1).copied().unwrap_or(0)]);
    (both >> shift & 63).to_le_bytes()[0]
}

fn set_register(body: &mut [u8], n: usize, value: u8) {
    let (byte, shift) = (n * 6 / 8, n * 6 % 8);
    let [low, high] = (u16::from(value ^ register(body, n)) << shift).to_le_bytes();
    body[byte] ^= low;
    if let Some(next) = body.get_mut(byte + 1) {
        *next ^= high;
    }
}

/// The registers of a string, if it is a HyperLogLog. Strings with equal ones can differ in their encoding and their cached estimate.
#[must_use]
pub fn hll_registers(bytes: &[u8]) -> Option<Vec<u8>> {
    decode(bytes).ok().map(|(registers, _)| registers)
}

/// Merges runs of equal registers: `00zzzzzz` and `01zzzzzz zzzzzzzz` are runs of zeros, `1vvvvvrr` is a run of
/// another value. Lengths and values are stored minus one.
fn merge_sparse(registers: &mut [u8], mut body: &[u8]) -> Result<(), Reply> {
    let mut at = 0;
    while let Some((first, rest)) = body.split_first() {
        body = rest;
        let (value, run) = match first >> 6 {
            0 => (0, usize::from(first & 63)),
            1 => {
                let (low, rest) = body.split_first().ok_or_else(corrupted)?;
                body = rest;
                (0, usize::from(first & 63) << 8 | usize::from(*low))
            }
            _ => ((first >> 2 & 31) + 1, usize::from(first & 3)),
        };
        let equal = registers.get_mut(at..=at + run).ok_or_else(corrupted)?;
        if value > 0 {
            for most in equal {
                *most = value.max(*most);
            }
        }
        at += run + 1;
    }
    if at == REGISTERS { Ok(()) } else { Err(corrupted()) }
}

/// How many registers at the beginning have this value. Compares eight at a time.
fn run_of(value: u8, registers: &[u8]) -> usize {
    let (words, rest) = registers.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        let unequal = u64::from_le_bytes(*word) ^ u64::from_le_bytes([value; 8]);
        if unequal != 0 {
            return 8 * at + unequal.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|other| **other == value).count()
}

/// `None` if the registers need the dense encoding.
fn encode_sparse(registers: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = HEADER.to_vec();
    bytes[KIND_AT] = SPARSE;
    let mut rest = registers;
    while let Some(&value) = rest.first() {
        let mut left = run_of(value, rest);
        rest = &rest[left..];
        if value > SPARSE_VALUE_MAX {
            return None;
        }
        while left > 0 {
            let most = match value {
                0 => REGISTERS,
                _ => 4,
            };
            let run = left.min(most);
            left -= run;
            let [low, high, ..] = (run - 1).to_le_bytes();
            match value {
                0 if run <= 64 => bytes.push(low),
                0 => bytes.extend([0x40 | high, low]),
                value => bytes.push(0x80 | (value - 1) << 2 | low),
            }
        }
        if bytes.len() > SPARSE_BYTES_MAX + HEADER.len() {
            return None;
        }
    }
    Some(bytes)
}

fn encode(registers: &[u8], dense: bool) -> Vec<u8> {
    let sparse = if dense { None } else { encode_sparse(registers) };
    sparse.unwrap_or_else(|| {
        let mut bytes = HEADER.to_vec();
        bytes.resize(HEADER.len() + DENSE_BYTES, 0);
        bytes[KIND_AT] = DENSE;
        let (sixes, _) = bytes[HEADER.len()..].as_chunks_mut::<6>();
        for (six, eight) in sixes.iter_mut().zip(registers.as_chunks::<8>().0) {
            let [low @ .., _, _] = gathered(u64::from_le_bytes(*eight)).to_le_bytes();
            *six = low;
        }
        bytes
    })
}

/// The register of an element, and the position of the lowest set bit in the rest of its hash, counted from one.
fn place(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, SEED);
    let register = usize::try_from(hash & (REGISTERS as u64 - 1)).unwrap_or(0);
    let run = (hash >> INDEX_BITS | 1 << RUN_BITS).trailing_zeros() + 1;
    (register, u8::try_from(run).unwrap_or(u8::MAX))
}

fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if before.to_bits() == z.to_bits() {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if before.to_bits() == z.to_bits() {
            return z / 3.0;
        }
    }
}

fn estimate(registers: &[u8]) -> i64 {
    /// 1 / (2 ln 2).
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    // Neighbours are often equal. With counters of their own, they needn't wait for each other.
    let (mut lanes, mut histogram) = ([[0_u32; 64]; 8], [0_u32; 64]);
    for word in registers.as_chunks::<8>().0 {
        if *word == [0; 8] {
            histogram[0] += 8;
            continue;
        }
        for (lane, register) in lanes.iter_mut().zip(word) {
            lane[usize::from(*register & 63)] += 1;
        }
    }
    for (value, count) in histogram.iter_mut().enumerate() {
        *count += lanes.iter().map(|lane| lane[value]).sum::<u32>();
    }
    let m = f64::from(1_u32 << INDEX_BITS);
    let mut z = m * tau((m - f64::from(histogram[RUN_BITS + 1])) / m);
    for count in histogram[1..=RUN_BITS].iter().rev() {
        z = (z + f64::from(*count)) * 0.5;
    }
    z += m * sigma(f64::from(histogram[0]) / m);
    #[expect(clippy::cast_possible_truncation, reason = "no estimate is beyond 2^64 / 14")]
    let rounded = (ALPHA * m * m / z).round() as i64;
    rounded
}

type StoredHll = (Registers, bool, Option<Millis>);

fn read(view: &Overlay<'_>, key: &Bytes) -> Result<Option<StoredHll>, Reply> {
    let Some(blob) = view.get_str(key)? else {
        return Ok(None);
    };
    let (registers, dense) = decode(&blob.whole())?;
    let expires = view.get(key).and_then(|(_, expires)| expires);
    Ok(Some((registers, dense, expires)))
}

/// Adds elements to the dense encoding without decoding its other registers. Returns the new string, if a register has changed.
fn add_to_dense(bytes: &[u8], elements: &[Bytes]) -> Option<Vec<u8>> {
    let mut changed: Option<Vec<u8>> = None;
    for (n, run) in elements.iter().map(|element| place(element)) {
        if run > register(&changed.as_deref().unwrap_or(bytes)[HEADER.len()..], n) {
            let changed = changed.get_or_insert_with(|| [&HEADER, &bytes[HEADER.len()..]].concat());
            set_register(&mut changed[HEADER.len()..], n, run);
        }
    }
    changed
}

fn pfadd(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    if let (Some(text), expires) = current(view, &key)?
        && text.len() == HEADER.len() + DENSE_BYTES
        && text.part(0..KIND_AT + 1)[..] == HEADER[..=KIND_AT]
    {
        let changed = add_to_dense(&text.whole(), a.all());
        if let Some(bytes) = &changed {
            view.put_str(&key, bytes, expires);
        }
        return Ok(Reply::Int(changed.is_some().into()));
    }
    let found = read(view, &key)?;
    let mut changed = found.is_none();
    let (mut registers, dense, expires) = found.unwrap_or_else(|| (vec![0; REGISTERS], false, None));
    for element in a.all() {
        let (register, run) = place(element);
        if run > registers[register] {
            registers[register] = run;
            changed = true;
        }
    }
    if changed {
        view.put_str(&key, &encode(&registers, dense), expires);
    }
    Ok(Reply::Int(i64::from(changed)))
}

/// The union of all keys' registers, and whether one of them is dense.
fn united(view: &Overlay<'_>, keys: &[Bytes]) -> Result<(Registers, bool), Reply> {
    let (mut all, mut any_dense) = (vec![0; REGISTERS], false);
    for key in keys {
        if let Some(text) = view.get_str(key)? {
            any_dense |= merge(&mut all, &text.whole())?;
        }
    }
    Ok((all, any_dense))
}

/// The estimate for one string. A read can't store it in the header, so each thread remembers some strings with their estimates.
fn estimate_of(text: Text<'_>) -> Result<i64, Reply> {
    const REMEMBERED: usize = 32;
    type CachedCount = Option<(Blob, i64)>;
    thread_local! {
        static KNOWN: RefCell<[CachedCount; REMEMBERED]> = const { RefCell::new([const { None }; REMEMBERED]) };
    }
    let compute = || decode(&text.whole()).map(|(registers, _)| estimate(&registers));
    let Text::Blob(blob) = text else { return compute() };
    KNOWN.with_borrow_mut(|known| {
        let place = &mut known[blob.hash() as usize % REMEMBERED];
        if let Some((_, count)) = place.as_ref().filter(|(other, _)| other == blob) {
            return Ok(*count);
        }
        let count = compute()?;
        *place = Some((blob.clone(), count));
        Ok(count)
    })
}

fn pfcount(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let count = match a.all() {
        [key] => view.get_str(key)?.map_or(Ok(0), estimate_of)?,
        keys => estimate(&united(view, keys)?.0),
    };
    Ok(Reply::Int(count))
}

fn pfmerge(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let keys = a.all();
    let to = keys.first().ok_or_else(Reply::syntax)?;
    let (registers, dense) = united(view, keys)?;
    let expires = view.get(to).and_then(|(_, expires)| expires);
    let merged = encode(&registers, dense);
    view.claim(to, merged.len())?;
    view.put_str(to, &merged, expires);
    Ok(Reply::ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_encodings_hold_the_same_and_damage_is_an_error() {
        let mut registers = vec![0; REGISTERS];
        for n in 0..20_000_u32 {
            if n.is_power_of_two() || n % 5000 == 0 {
                let (at, run) = place(&n.to_le_bytes());
                registers[at] = registers[at].max(run);
            }
            registers[REGISTERS - 1] = 3;
        }
        let sparse = encode(&registers, false);
        assert!(sparse.len() < 200);
        assert_eq!(decode(&sparse), Ok((registers.clone(), false)));
        let dense = encode(&registers, true);
        assert_eq!(dense.len(), HEADER.len() + DENSE_BYTES);
        assert_eq!(decode(&dense), Ok((registers.clone(), true)));
        registers[7] = SPARSE_VALUE_MAX + 1;
        let (read, dense) = decode(&encode(&registers, false)).expect("a HyperLogLog");
        assert!(
            dense && read == registers,
            "a value that is too high for the sparse encoding makes it dense"
        );
        for cut in [0, 3, 15, 16, sparse.len() - 1] {
            assert!(decode(&sparse[..cut]).is_err(), "cut at {cut}");
        }
        assert!(
            decode(&[&sparse[..], &[0]].concat()).is_err(),
            "too many registers"
        );
    }

    #[test]
    fn adding_to_the_dense_encoding_gives_the_same_bytes_as_encoding_anew() {
        let mut registers = vec![0; REGISTERS];
        let mut bytes = encode(&registers, true);
        for batch in 0..40_u32 {
            let elements: Vec<Bytes> = (0..1000)
                .map(|n| format!("{}", batch / 2 * 1000 + n).into())
                .collect();
            for (at, run) in elements.iter().map(|element| place(element)) {
                registers[at] = registers[at].max(run);
            }
            let changed = add_to_dense(&bytes, &elements);
            assert_eq!(changed.is_some(), batch % 2 == 0);
            bytes = changed.unwrap_or(bytes);
            assert!(decode(&bytes) == Ok((registers.clone(), true)) && bytes[..HEADER.len()] == HEADER);
        }
    }

    #[test]
    fn merging_keeps_the_higher_of_each_register() {
        let every = |step: usize| -> Registers {
            (0..REGISTERS)
                .map(|n| if n % step < 3 { (n / step % 30) as u8 } else { 0 })
                .collect()
        };
        let highest: Registers = every(7)
            .into_iter()
            .zip(every(100))
            .map(|(a, b)| a.max(b))
            .collect();
        for dense in [false, true] {
            let mut all = every(7);
            assert_eq!(merge(&mut all, &encode(&every(100), dense)), Ok(dense));
            assert_eq!(all, highest);
        }
    }

    #[test]
    fn estimates_are_within_three_percent() {
        let mut registers = vec![0; REGISTERS];
        let mut seen = 0_i64;
        for most in [0, 1, 10, 100, 1000, 10_000, 100_000, 1_000_000] {
            while seen < most {
                let (at, run) = place(&seen.to_le_bytes());
                registers[at] = registers[at].max(run);
                seen += 1;
            }
            let off = (estimate(&registers) - most).abs();
            assert!(
                off * 100 <= most * 3,
                "{most} elements are estimated as {}",
                estimate(&registers)
            );
        }
    }
}
