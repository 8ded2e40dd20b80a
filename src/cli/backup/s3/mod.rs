//! Objects in S3-compatible storage. All calls block.

mod client;
mod download;
mod settings;
#[cfg(test)]
mod tests;
mod tls;
mod upload;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use rusty_s3::actions::ListObjectsV2;

use self::client::{Client, Failure, text};
pub use self::download::{Download, Version};
use self::settings::Settings;
pub use self::upload::Upload;

/// A listing with more pages is taken for endless. A page has up to 1,000 names.
const PAGES_MAX: usize = 1000;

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
        if !settings::is_plain(bucket) {
            return Err(
                "expected s3://BUCKET/PREFIX. Keys and the server's address belong in AWS_* variables".into(),
            );
        }
        // A URL with such parts would lead elsewhere.
        if !key.is_empty() && key.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(
                "the prefix in s3://BUCKET/PREFIX must have no part that is empty, `.` or `..`".into(),
            );
        }
        Ok(Object {
            client: Arc::new(Client::new(Settings::new(bucket, variable)?)),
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

    /// The names of the objects and prefixes right below this prefix.
    pub fn list(&self) -> io::Result<BTreeSet<String>> {
        let (client, prefix) = (&self.client, self.join("").key);
        let mut action = client.bucket().list_objects_v2(Some(client.keys()));
        action.with_prefix(&prefix);
        action.with_delimiter("/");
        let mut names = BTreeSet::new();
        for _ in 0..PAGES_MAX {
            let page = client.retry(|| {
                let page = text(client.send(client::request(&action), ())?)?;
                ListObjectsV2::parse_response(&page).map_err(|_| Failure::unexpected())
            })?;
            let objects = page.contents.iter().map(|object| &object.key);
            let keys = objects.chain(page.common_prefixes.iter().map(|common| &common.prefix));
            let below = keys.filter_map(|key| Some(key.strip_prefix(&prefix)?.trim_end_matches('/')));
            names.extend(below.filter(|name| !name.is_empty()).map(String::from));
            match page.next_continuation_token {
                Some(token) => action.with_continuation_token(token),
                None => return Ok(names),
            }
        }
        Err(io::Error::other(
            "too many objects are there: give the backups a prefix of their own",
        ))
    }

    /// Writes the object with one request.
    pub fn put(&self, bytes: &[u8]) -> io::Result<()> {
        let client = &self.client;
        let action = client.bucket().put_object(Some(client.keys()), &self.key);
        client.retry(|| client.send(client::storing(&action, bytes), bytes).map(drop))
    }

    /// Deletes the object, if it exists.
    pub fn delete(&self) -> io::Result<()> {
        let client = &self.client;
        client.delete(&client.bucket().delete_object(Some(client.keys()), &self.key))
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
        write!(f, "s3://{}/{}", self.client.bucket().name(), self.key)
    }
}
