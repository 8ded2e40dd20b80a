//! Lets a transaction use a large value of which its gateway has no replica, without a copy of it (promise P20).
//!
//! The shard's leader *pins* the value: it keeps a pointer to it, as a gateway with a replica would. The gateway gets a reference
//! ([`Value::Remote`](quorate_machine::values::Value::Remote)), and sends each command on that key to the node that has the value.
//!
//! ```text
//!  gateway                                  leader (`pins.rs`)
//!  read the keys ─────── Pin ─────────────▶ value 1, with the key's version
//!  ZADD ──────────────── Run on 1 ────────▶ reply, and value 2, which shares most of its memory with 1
//!  ZPOPMIN ───────────── Run on 2 ────────▶ reply, and value 3
//!  commit both commands, if the key still has that version; Unpin each value when its last reference is dropped
//! ```
//!
//! **Why this is correct.** A pinned value is exactly the copy that the gateway would have got, and never changes. A write makes a new one,
//! and the transaction's buffer gets the new reference. So dropping buffered writes, running again and committing work as with any value.
//! Nothing here touches a shard's state, so the node needn't still lead, and a message may be repeated. If the node is lost, so is the run,
//! which has had no effect yet.
//!
//! Not here: which commands are sent where (`executor/computed/dispatch.rs`).

pub(crate) mod copies;
pub(crate) mod pins;
pub(crate) mod references;
mod table;
