//! Clients that log in.

use std::fmt;
use std::sync::Arc;

use super::{Client, Options};
use crate::error::Result;
use quorate_host::Network;

/// A user of the cluster and its password, for [`Client::connect_as`]. Logs don't show the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: String,
    password: String,
}

impl Credentials {
    #[must_use]
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Credentials {
        Credentials {
            user: user.into(),
            password: password.into(),
        }
    }

    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// As [`Client::connect_with`], as a user of the cluster. The user of [`Client::connect`] is `default`, unless an address names
    /// another.
    ///
    /// To write, a user needs the right to `QUORATE ONCE`, which `+@connection` gives.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; [`Error::Invalid`](crate::Error::Invalid) also if the user or the password is wrong.
    pub async fn connect_as<A: ToString>(
        addresses: &[A],
        credentials: Credentials,
        options: Options,
    ) -> Result<Client> {
        Client::connect_by(addresses, options, None, Some(credentials)).await
    }

    /// As [`Client::connect_over`], as a user of the cluster.
    ///
    /// # Errors
    /// As [`Client::connect_as`].
    pub async fn connect_over_as<A: ToString>(
        network: Arc<dyn Network>,
        addresses: &[A],
        credentials: Credentials,
        options: Options,
    ) -> Result<Client> {
        Client::connect_within(None, network, addresses, Some(credentials), options).await
    }
}
