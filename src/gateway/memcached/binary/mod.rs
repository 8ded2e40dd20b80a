//! memcached's binary protocol, the default of many older clients: parses the frames of requests, and formats replies as frames.
//!
//! ```text
//!  bytes  0      1       2           4              5    6          8            12      16   24
//!         magic  opcode  key length  extras length  0    status¹    body length  opaque  CAS  extras, key, value
//! ```
//!
//! ¹ Only in answers. The body is extras, key and value together; extras are the numbers that a command needs, such as an expiry. The CAS
//! number is a condition of the request, unless it is 0, and that of the item in the answer.
//!
//! SASL's commands are answered by `memcached/login.rs`. The data of a login is parsed like that of `set`.

mod encode;
mod opcodes;
mod parse;

pub(crate) use encode::{Encoder, refuse};
pub(crate) use opcodes::{SASL_AUTH, SASL_LIST, SASL_STEP};
pub(crate) use parse::{MAGIC, frame, parse};

const HEADER_BYTES: usize = 24;
