//! The logins of a client, which depend on its certificate and on where it comes from.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::clients::Client;
use crate::access::accounts::{Accounts, Login};

impl Client {
    /// The user of the connection until the client logs in: the one with the name in its certificate, or else `default`.
    #[must_use]
    pub(crate) fn first_login(&self, accounts: &Accounts) -> Login {
        let login = Login::begin(accounts, self.certified.get().map(String::as_str));
        self.note(|seen| seen.account = Arc::clone(&login.account));
        login.exposed(self.is_exposed.load(Ordering::Relaxed), accounts)
    }

    /// The user who has this name and password.
    #[must_use]
    pub(crate) fn login(&self, accounts: &Accounts, name: &[u8], password: &[u8]) -> Option<Login> {
        let login = Login::with(accounts, name, password)?;
        Some(login.exposed(self.is_exposed.load(Ordering::Relaxed), accounts))
    }
}
