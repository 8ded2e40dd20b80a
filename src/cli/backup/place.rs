//! Names of files and folders, on a disk or in a bucket.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fmt, fs, io};

use quorate::config::url_scheme;

use super::blob::{Blob, Medium};
use super::s3::Object;

#[derive(Clone)]
pub enum Place {
    Disk(PathBuf),
    Bucket(Object),
}

impl Place {
    /// Reads an argument. A URL is never taken for a path.
    ///
    /// # Errors
    /// Text for the user, without the URL, which may have a password.
    pub fn parse(given: &Path) -> Result<Place, String> {
        if let Some(path) = given.to_str().and_then(|text| text.strip_prefix("s3://")) {
            return Object::new(path, &|name| env::var(name).ok()).map(Place::Bucket);
        }
        match url_scheme(given) {
            None => Ok(Place::Disk(given.to_owned())),
            Some(scheme) => Err(format!(
                "this {scheme}: URL is not supported. Name a local path or s3://BUCKET/PREFIX, or pipe `quorate backup -` to another program"
            )),
        }
    }

    #[must_use]
    pub fn join(&self, name: &str) -> Place {
        match self {
            Place::Disk(path) => Place::Disk(path.join(name)),
            Place::Bucket(prefix) => Place::Bucket(prefix.join(name)),
        }
    }

    /// The names in this folder.
    pub fn list(&self) -> io::Result<BTreeSet<String>> {
        match self {
            Place::Disk(path) => fs::read_dir(path)?
                .map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()))
                .collect(),
            Place::Bucket(prefix) => prefix.list(),
        }
    }

    /// Finds this file.
    pub fn blob(&self) -> io::Result<Blob> {
        let (bytes, medium) = match self {
            Place::Disk(path) => (fs::metadata(path)?.len(), Medium::Path(path.clone())),
            Place::Bucket(object) => {
                let version = object.find()?;
                (version.bytes(), Medium::Object(version))
            }
        };
        Ok(Blob::new(self.to_string(), medium, bytes))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Disk(path) => write!(f, "{}", path.display()),
            Place::Bucket(object) => write!(f, "{object}"),
        }
    }
}
