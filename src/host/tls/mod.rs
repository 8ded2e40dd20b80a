//! TLS, by rustls. A node's certificate files are read again when they change; connections that exist keep what they have agreed on.
//!
//! ```text
//!  files ─▶ material: certificates and keys, checked ─┬▶ credentials: of a node ─▶ accepting: the handshakes at its ports
//!                                                     └▶ connector: for the connections that a program makes
//! ```
//!
//! `authority` makes certificates, and `verification` checks those of PostgreSQL and of buckets.

#[cfg(feature = "server")]
mod accepting;
#[cfg(feature = "server")]
mod authority;
#[cfg(feature = "server")]
mod certificate;
#[cfg(feature = "server")]
mod chain;
mod connector;
#[cfg(feature = "server")]
mod credentials;
mod explain;
mod material;
#[cfg(feature = "server")]
mod nodes;
#[cfg(feature = "server")]
mod renewed;
mod stream;
#[cfg(feature = "server")]
pub mod verification;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

#[cfg(feature = "server")]
pub use authority::{Authority, Issued};
#[cfg(feature = "server")]
pub use certificate::hosts_in;
pub use connector::{Connector, TlsFiles};
#[cfg(feature = "server")]
pub use credentials::{ClientCertificates, Credentials, NodeFiles};
#[cfg(feature = "server")]
pub use explain::EXPIRED;
pub use material::FileError;
#[cfg(feature = "server")]
pub(super) use material::read;
#[cfg(feature = "server")]
pub use renewed::RenewedConnector;
pub use stream::TlsStream;

/// Named in each configuration, since another crate of the program may choose another default.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but the one that has it takes cmake and minutes to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
