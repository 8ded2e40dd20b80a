//! Redis's protocol, RESP2 and RESP3: encodes replies with the `redis-protocol` crate and parses requests
//! with a parser of its own.
//!
//! A request is an array of bulk strings or an inline command. The crate's decoder accepts any frame and
//! recurses into nested arrays, so a malicious client could overflow the stack. Ours accepts no nesting.

mod encode;
mod request;

pub use encode::{Protocol, encode, header};
pub use request::{ProtocolError, RequestReader};
