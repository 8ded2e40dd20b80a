//! Joins the declarations of all families of commands into one table, at compile time.

use super::Spec;
use crate::commands::{
    blocking, dump, geo, hashes, json, keys, lists, object, scan, script, sets, sort, standby, streams,
    strings, zsets,
};

const FAMILIES: &[&[Spec]] = &[
    strings::COMMANDS,
    strings::counters::COMMANDS,
    keys::COMMANDS,
    scan::COMMANDS,
    script::COMMANDS,
    strings::lcs::COMMANDS,
    strings::compare::COMMANDS,
    strings::increx::COMMANDS,
    strings::msetex::COMMANDS,
    strings::lock::COMMANDS,
    dump::COMMANDS,
    standby::COMMANDS,
    object::COMMANDS,
    sort::COMMANDS,
    json::writing::COMMANDS,
    json::reading::COMMANDS,
    json::scalars::COMMANDS,
    json::arrays::COMMANDS,
    strings::hll::COMMANDS,
    geo::COMMANDS,
    geo::search::COMMANDS,
    strings::bits::COMMANDS,
    strings::bitfield::COMMANDS,
    hashes::COMMANDS,
    hashes::expiring::COMMANDS,
    lists::COMMANDS,
    blocking::COMMANDS,
    streams::entries::COMMANDS,
    streams::groups::COMMANDS,
    streams::acknowledging::COMMANDS,
    streams::claims::COMMANDS,
    streams::deleting::COMMANDS,
    streams::releasing::COMMANDS,
    streams::producing::COMMANDS,
    streams::queues::COMMANDS,
    streams::info::COMMANDS,
    streams::reading::COMMANDS,
    sets::COMMANDS,
    zsets::COMMANDS,
    zsets::ranges::COMMANDS,
    zsets::aggregates::COMMANDS,
];

const COUNT: usize = {
    let (mut count, mut family) = (0, 0);
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

static ALL: [Spec; COUNT] = {
    let (mut all, mut next, mut family) = ([FAMILIES[0][0]; COUNT], 0, 0);
    while family < FAMILIES.len() {
        let mut at = 0;
        while at < FAMILIES[family].len() {
            all[next + at] = FAMILIES[family][at];
            at += 1;
        }
        next += at;
        family += 1;
    }
    all
};

/// Every data command.
pub static COMMANDS: &[Spec] = &ALL;

/// The declaration with this name, for constants. An unknown name doesn't compile.
pub(crate) const fn declared(name: &str) -> &'static Spec {
    let mut at = 0;
    while !ALL[at].name.eq_ignore_ascii_case(name) {
        at += 1;
    }
    &ALL[at]
}
