//! DUMP and RESTORE: values move between Quorate and a real Redis 7.0 in both directions; payloads of older and newer versions of Redis;
//! corrupt payloads; exports of all data; backups; files that Redis has saved, and `quorate import`.
//! Tests that use a `redis-server` are skipped where there is none.
#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.
#![expect(clippy::panic, reason = "a test fails by panicking")]

#[path = "dump/backup.rs"]
mod backup;
#[path = "support/deadline.rs"]
mod deadline;
#[path = "dump/exporting.rs"]
mod exporting;
#[path = "dump/file.rs"]
mod file;
#[path = "dump/forms.rs"]
mod forms;
#[path = "dump/hostile.rs"]
mod hostile;
#[path = "dump/import/mod.rs"]
mod import;
#[path = "dump/large.rs"]
mod large;
#[path = "dump/machine.rs"]
mod machine;
#[path = "dump/many.rs"]
mod many;
#[path = "dump/moving.rs"]
mod moving;
#[path = "dump/past.rs"]
mod past;
#[path = "dump/pieces.rs"]
mod pieces;
#[allow(dead_code, reason = "another test uses the rest of it")]
#[path = "differential/redis.rs"]
mod redis;
#[path = "golden/resp.rs"]
#[allow(dead_code)]
mod resp;
#[path = "support/skip.rs"]
mod skip;
#[path = "dump/values.rs"]
mod values;
