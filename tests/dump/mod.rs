//! DUMP and RESTORE: values move between Quorate and a real Redis 7.0 in both directions; payloads of older and newer versions of Redis;
//! corrupt payloads; exports of all data; backups; files that Redis has saved, and `quorate import`.
//! Tests that use a `redis-server` are skipped where there is none.
#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

mod backup;
mod exporting;
mod file;
mod forms;
mod hostile;
mod import;
mod large;
mod machine;
mod many;
mod moving;
mod observable;
mod past;
mod pieces;
mod values;
