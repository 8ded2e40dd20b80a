//! Checks the certificates of other people's servers as OpenSSL's clients do, such as libpq and curl. rustls alone refuses much of what
//! operators make with `openssl`, above all a self-signed certificate that is marked as a CA.

mod chain;
mod names;
mod revocation;
mod verifier;

pub use chain::{Flaw, Trust, parse};
pub use names::Name;
pub use verifier::Verifier;
