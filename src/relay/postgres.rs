//! As much of a PostgreSQL client as the relay needs. `postgres-protocol` encodes the messages and does the cryptography of logins.

pub(crate) mod connection;
mod login;
pub(crate) mod slot;
pub(crate) mod stream;
mod tls;
pub(crate) mod url;
