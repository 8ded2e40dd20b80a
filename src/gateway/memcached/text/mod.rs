//! memcached's text protocol: parses command lines, and formats replies as lines.

mod encode;
mod line;
mod meta;

pub(crate) use encode::Encoder;
pub(crate) use line::parse;
