//! Files made by hand. `tests/dump/file.rs` reads those of a real Redis.

use std::io::Cursor;

use super::*;

const HEADER: &[u8] = b"REDIS0011";

/// A file with these parts and its checksum.
fn file(parts: &[&[u8]]) -> Vec<u8> {
    let mut file = [HEADER, &parts.concat(), &[code::END]].concat();
    let sum = crc64::crc64(0, &file);
    file.extend_from_slice(&sum.to_le_bytes());
    file
}

fn next(dump: &mut Dump<Cursor<Vec<u8>>>) -> io::Result<Option<Entry>> {
    Ok(match dump.item(|_| true)? {
        Item::Key(key) => Some(key.into_entry()),
        Item::Library(_) => panic!("these files have no libraries"),
        Item::End => None,
    })
}

fn all(file: Vec<u8>) -> io::Result<Vec<Entry>> {
    let mut dump = Dump::open(Cursor::new(file))?;
    std::iter::from_fn(|| next(&mut dump).transpose()).collect()
}

fn string(entry: &Entry) -> Vec<u8> {
    let payload = entry.payload.as_ref().expect("it can be taken");
    let value = rdb::load(payload).expect("RESTORE takes it");
    value.as_str().expect("a string").whole().into_owned()
}

#[test]
fn keys_have_their_database_expiry_and_value() {
    let long = [&[0, 0x40, 70][..], &[b'n'; 70], &[1, b'x']].concat();
    let items = all(file(&[
        &[250, 1, b'a', 1, b'b', 254, 0, 251, 2, 1],
        &[253, 2, 0, 0, 0, 249, 7, 0, 1, b'k', 1, b'v'],
        &[252, 9, 1, 0, 0, 0, 0, 0, 0, 248, 3, 0, 0xc0, 5, 0xc1, 0x39, 0x30],
        &[254, 7],
        &long,
    ]));
    let items = items.expect("a file");
    let told = |entry: &Entry| (entry.database, entry.key.to_vec(), entry.expires, string(entry));
    assert_eq!(told(&items[0]), (0, b"k".to_vec(), 2000, b"v".to_vec()));
    assert_eq!(told(&items[1]), (0, b"5".to_vec(), 265, b"12345".to_vec()));
    assert_eq!(told(&items[2]), (7, vec![b'n'; 70], 0, b"x".to_vec()));
    assert_eq!(items.len(), 3);
}

#[test]
fn a_key_is_read_whole_wherever_the_buffer_ends_in_it() {
    let key = [252, 9, 1, 0, 0, 0, 0, 0, 0, 0, 3, b'k', b'e', b'y', 2, b'o', b'k'];
    let filler_begin = [0, 1, b'f', 0x80];
    for before_end in 0..key.len() + 10 {
        let bytes = input::BUFFER_BYTES - HEADER.len() - filler_begin.len() - 4 - before_end;
        let length = u32::try_from(bytes).expect("it is short").to_be_bytes();
        let filler = [&filler_begin[..], &length, &vec![b'x'; bytes]].concat();
        let items = all(file(&[&filler, &key])).expect("the checksum is right");
        let last = &items[1];
        assert_eq!(
            (&last.key[..], last.expires, &string(last)[..]),
            (&b"key"[..], 265, &b"ok"[..])
        );
        assert_eq!(string(&items[0]).len(), bytes);
    }
}

#[test]
fn short_strings_are_decoded_however_they_are_stored() {
    let string = |form: u8, stored: &[u8], most: usize| {
        let file = file(&[&[form, 1, b'k'], stored]);
        let mut dump = Dump::open(Cursor::new(file)).expect("a file");
        let Ok(Item::Key(key)) = dump.item(|_| true) else {
            panic!("no key in {stored:?}");
        };
        key.string(most).map(Cow::into_owned)
    };
    // One byte, and a reference that repeats it 20 times.
    let compressed = [0xc3, 5, 21, 0, b'x', 0xe0, 11, 0];
    assert_eq!(string(0, &[0], 10), Some(Vec::new()));
    assert_eq!(string(0, &[0xc0, 5], 10), Some(b"5".to_vec()));
    assert_eq!(string(0, &compressed, 21), Some(vec![b'x'; 21]));
    assert_eq!(string(0, &compressed, 20), None);
    assert_eq!(string(form::SET_LISTPACK, &[1, b'x'], 10), None);
}

#[test]
fn what_cannot_be_taken_is_read_over_and_named() {
    let module = [
        7, 1, b'm', 0x81, 1, 2, 3, 4, 5, 6, 7, 8, 2, 9, 5, 1, b'x', 4, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    let large = BULK_BYTES_MAX + 1;
    let length = u32::try_from(large).expect("it is less than 4 GiB").to_be_bytes();
    let larger = [&[0, 1, b'l', 0x80][..], &length, &vec![b'x'; large]].concat();
    let items = all(file(&[&module, &larger, &[0, 1, b'k', 1, b'v']])).expect("a file");
    for item in &items[..2] {
        assert!(item.payload.is_err(), "{:?}", item.key);
    }
    assert_eq!(string(&items[2]), b"v");
}

#[test]
fn damaged_files_are_refused() {
    let whole = file(&[&[0, 1, b'k', 1, b'v']]);
    assert_eq!(all(whole.clone()).expect("a file").len(), 1);
    for at in 0..whole.len() {
        assert!(all(whole[..at].to_vec()).is_err(), "cut at {at}");
        let mut damaged = whole.clone();
        damaged[at] ^= 0x20;
        assert!(all(damaged).is_err(), "byte {at}");
    }
    // Servers can be told to compute no checksum.
    let mut unsummed = whole;
    let end = unsummed.len() - 8;
    unsummed[end..].fill(0);
    assert!(all(unsummed).is_ok());
}

#[test]
fn files_of_the_same_size_have_different_sums() {
    let sum = |value: u8, is_summed: bool| {
        let mut file = file(&[&[0, 1, b'k', 1, value]]);
        if !is_summed {
            let end = file.len() - 8;
            file[end..].fill(0);
        }
        let mut dump = Dump::open(Cursor::new(file)).expect("a file");
        while next(&mut dump).expect("it is whole").is_some() {}
        dump.sum()
    };
    for is_summed in [true, false] {
        assert_ne!(sum(b'v', is_summed), sum(b'w', is_summed));
        assert_eq!(sum(b'v', is_summed), sum(b'v', is_summed));
    }
}

#[test]
fn reading_goes_on_at_a_place_of_an_earlier_run() {
    let file = file(&[&[254, 3], &[0, 1, b'a', 1, b'x'], &[0, 1, b'b', 1, b'y']]);
    let mut first = Dump::open(Cursor::new(file.clone())).expect("a file");
    next(&mut first).expect("a key");
    let (position, database) = first.place();
    let second = next(&mut first).expect("it is whole").expect("another key");
    assert_eq!(second.database, 3);
    let mut again = Dump::open(Cursor::new(file)).expect("a file");
    again.go_to(position, database).expect("it is in the file");
    assert_eq!(next(&mut again).expect("a key"), Some(second));
    assert_eq!(next(&mut again).expect("the end"), None);
}

#[test]
fn a_json_document_counts_as_taken_although_its_value_is_not_wanted() {
    let document = b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x00";
    let mut dump = Dump::open(Cursor::new(file(&[document]))).expect("a file");
    assert!(matches!(dump.item(|_| false), Ok(Item::Key(key)) if key.value.is_ok()));
}
