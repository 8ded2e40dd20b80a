//! As much of a PostgreSQL client as the relay needs. `postgres-protocol` encodes the messages and does the cryptography of logins.

mod authentication;
pub(crate) mod connection;
mod conninfo;
mod login;
pub(crate) mod outbox;
mod parameters;
mod passfile;
pub(crate) mod progress;
mod service;
pub(crate) mod slot;
mod socket;
pub(crate) mod stream;
mod tls;
pub(crate) mod url;
