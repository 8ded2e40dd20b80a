//! Entry points for `fuzz/`: decode messages between nodes. Any input must give a value or an error.

use crate::rpc::messages::{Envelope, PeerReply, PeerRequest};
use quorate_base::codec::decode;

/// Decodes `bytes` as a request, and as an answer.
pub fn ask(bytes: &[u8]) {
    let _ = decode::<Envelope<PeerRequest>>(bytes);
    let _ = decode::<PeerReply>(bytes);
}
