//! Fuzzes the payloads of `RESTORE` and `FUNCTION RESTORE`. A value that can be loaded must give the same payload when it is dumped, loaded
//! and dumped again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate::machine::dumped_codes;
use quorate::machine::rdb::{dump, load, trailer};

fuzz_target!(|data: &[u8]| {
    let _ = load(data);
    let sealed = trailer::seal(data.to_vec());
    let _ = dumped_codes(&sealed);
    let Ok(value) = load(&sealed) else { return };
    let Ok(dumped) = dump(value.view()) else { return };
    let Ok(again) = load(&dumped) else {
        panic!("the payload of {value:?} cannot be loaded");
    };
    // Compares payloads, since the first one may have had the elements of a set in another order.
    assert_eq!(
        dump(again.view()).ok(),
        Some(dumped),
        "{value:?} became {again:?}"
    );
});
