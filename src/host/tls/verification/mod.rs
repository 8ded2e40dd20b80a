//! Checks the certificates of other people's servers as OpenSSL's clients do, such as libpq and curl.
//!
//! Libraries do what they can: x509-parser reads certificates and revocation lists, ring checks all signatures, and webpki, the verifier
//! of rustls, finds and checks ordinary chains. The rules for other chains are here, because no crate accepts the same ones as OpenSSL:
//!
//! - webpki 0.103 refuses what PostgreSQL's manual makes: X.509 version 1, a CA as the server, and a host in the common name. It also
//!   refuses what the CAs of companies have: critical policy extensions, and name constraints for directories.
//! - x509-validator 0.3 refuses those constraints too, and synta-x509-verification 0.5 refuses version 1.
//! - pkix-path 0.3 enforces policies, which libpq doesn't. And it ignores constraints that OpenSSL enforces, such as an excluded empty
//!   domain, which forbids all host names.
//! - OpenSSL itself would have to be installed, or be built with Perl and make.

mod chain;
mod constraints;
mod names;
mod revocation;
mod verifier;

pub use chain::{Flaw, Trust, parse};
pub use names::Name;
pub use verifier::Verifier;
