//! Objects in S3-compatible storage, by the crate object_store. All calls block.
//!
//! ```text
//!  listing, upload, download ─▶ client: retries ─▶ object_store: S3's protocol ─▶ transport: timeouts, failures ─▶ connector: proxy, tls
//!                                                        ▲
//!                         variables ─▶ settings, credentials
//! ```

mod client;
mod connector;
mod credentials;
mod download;
mod failure;
mod listing;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod upload;
mod variables;

use std::sync::Arc;
use std::{fmt, io};

use object_store::ObjectStoreExt;
use object_store::path::Path;

use self::client::{Client, deleted};
pub use self::download::{Download, Version};
use self::settings::Settings;
pub use self::upload::Upload;
use self::variables::{Variables, is_plain};

/// The name of an object, or the prefix of several.
#[derive(Clone)]
pub struct Object {
    client: Arc<Client>,
    /// Has no slash at either end.
    key: String,
}

impl Object {
    /// `path` is what follows `s3://`, and `variable` reads the environment. Sends no request.
    ///
    /// # Errors
    /// Text for the user. It repeats neither the path nor a variable, since they may have secrets.
    pub fn new(path: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Object, String> {
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let key = key.trim_end_matches('/');
        if !is_plain(bucket) {
            return Err(
                "expected s3://BUCKET/PREFIX. Keys and the server's address belong in AWS_* variables".into(),
            );
        }
        // A URL with such parts would lead elsewhere.
        if key.starts_with('/') || Path::parse(key).is_err() {
            return Err(
                "the prefix in s3://BUCKET/PREFIX must have no part that is empty, `.` or `..`, and no control characters".into(),
            );
        }
        Ok(Object {
            client: Arc::new(Client::new(Settings::new(bucket, Variables(variable))?)),
            key: key.into(),
        })
    }

    #[must_use]
    pub fn join(&self, name: &str) -> Object {
        let slash = if self.key.is_empty() { "" } else { "/" };
        Object {
            client: Arc::clone(&self.client),
            key: format!("{}{slash}{name}", self.key),
        }
    }

    /// `Path::from` would escape some characters, and so name another object.
    fn path(&self) -> io::Result<Path> {
        Path::parse(&self.key).map_err(io::Error::other)
    }

    /// Deletes the object, if it exists.
    pub fn delete(&self) -> io::Result<()> {
        let path = self.path()?;
        deleted(self.client.request(|store| {
            let path = path.clone();
            async move { store.delete(&path).await }
        }))
    }

    /// Makes all further requests of this object's relatives fail, in whichever thread. Returns the object with a new client, for
    /// cleaning up.
    #[must_use]
    pub fn cancel(&self) -> Object {
        Object {
            client: Arc::new(self.client.cancel()),
            key: self.key.clone(),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.client.settings.bucket, self.key)
    }
}
