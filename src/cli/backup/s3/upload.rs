//! Writes objects whose size isn't known in advance. Memory holds one part, so that it can be sent again.

use std::io;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use md5::{Digest, Md5};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::{HeaderMap, HeaderValue, ObjectStoreExt};

use super::Object;
use super::client::{deleted, wait};

/// S3's limit.
const PARTS_MAX: usize = 10_000;
/// R2 wants parts of one size. So they grow only after 125 GiB, and then last for 625 GiB.
pub const PART_BYTES: usize = 16 << 20;
const SMALL_PARTS: usize = 8000;
const LARGE_PART_BYTES: usize = 256 << 20;
/// Sockets and proxies take megabytes at once, and nothing shows how these move on. So an upload may be silent for as long as it would take
/// at this rate, up to a limit.
const SLOW_BYTES_PER_SECOND: u64 = 32 << 10;
const PATIENCE_MAX: Duration = Duration::from_secs(120);

/// The object appears only by [`Upload::finish`]. Without that, [`Object::abort_uploads`] frees its parts.
pub struct Upload {
    object: Object,
    part: Vec<u8>,
    sent: Vec<PartId>,
    bytes: u64,
}

impl Object {
    #[must_use]
    pub fn upload(&self) -> Upload {
        Upload {
            object: self.clone(),
            part: Vec::new(),
            sent: Vec::new(),
            bytes: 0,
        }
    }

    /// Writes the object with one request.
    pub fn put(&self, bytes: Vec<u8>) -> io::Result<()> {
        let (store, path, bytes) = (self.storing(&bytes)?, self.path()?, Bytes::from(bytes));
        self.client.retry(|| {
            let (store, path, bytes) = (store.clone(), path.clone(), bytes.clone());
            wait(async move { store.put(&path, bytes.into()).await.map(drop) })
        })
    }

    /// The store for a request with these bytes. Buckets with Object Lock demand a checksum, and Google knows none of the `x-amz-checksum`
    /// headers that object_store can make.
    fn storing(&self, bytes: &[u8]) -> io::Result<AmazonS3> {
        let sum =
            HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(bytes))).map_err(io::Error::other)?;
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", sum);
        let patience = PATIENCE_MAX.min(Duration::from_secs(bytes.len() as u64 / SLOW_BYTES_PER_SECOND));
        Ok(self.client.settings.store(headers, patience)?)
    }

    /// Aborts all unfinished uploads of this object's client.
    pub fn abort_uploads(&self) -> io::Result<()> {
        let uploads = std::mem::take(&mut *self.client.uploads.lock());
        uploads.iter().try_for_each(|(path, id)| {
            deleted(self.client.request(|store| {
                let (path, id) = (path.clone(), id.clone());
                async move { store.abort_multipart(&path, &id).await }
            }))
        })
    }
}

impl Upload {
    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        loop {
            let full = if self.sent.len() < SMALL_PARTS {
                PART_BYTES
            } else {
                LARGE_PART_BYTES
            };
            let room = full - self.part.len();
            let (fitting, rest) = bytes.split_at(bytes.len().min(room));
            self.part.reserve_exact(room);
            self.part.extend_from_slice(fitting);
            if rest.is_empty() {
                return Ok(());
            }
            self.send_part()?;
            bytes = rest;
        }
    }

    /// The id of the multipart upload, which the first call creates.
    fn id(&self) -> io::Result<String> {
        let (client, path) = (&self.object.client, self.object.path()?);
        if let Some(id) = client.uploads.lock().get(&path) {
            return Ok(id.clone());
        }
        client.retry(|| {
            let (store, own) = (client.store()?, path.clone());
            let id = wait(async move { store.create_multipart(&own).await })?;
            // Within the attempt, so that a cancellation finds it.
            client.uploads.lock().insert(path.clone(), id.clone());
            Ok(id)
        })
    }

    fn send_part(&mut self) -> io::Result<()> {
        let index = self.sent.len();
        if index == PARTS_MAX {
            return Err(io::Error::other(
                "the shard is too large for an object: add shards",
            ));
        }
        let part = Bytes::from(std::mem::take(&mut self.part));
        let (store, path, id) = (self.object.storing(&part)?, self.object.path()?, self.id()?);
        self.sent.push(self.object.client.retry(|| {
            let (store, path, id, part) = (store.clone(), path.clone(), id.clone(), part.clone());
            wait(async move { store.put_part(&path, &id, index, part.into()).await })
        })?);
        // The next part uses the same memory, unless the connection still holds some of it.
        self.part = part.try_into_mut().map(Vec::from).unwrap_or_default();
        self.part.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        if self.sent.is_empty() {
            return self.object.put(self.part);
        }
        self.send_part()?;
        let (client, path, id) = (&self.object.client, self.object.path()?, self.id()?);
        // The server gets a second to join each part.
        let store = client
            .settings
            .store(HeaderMap::new(), Duration::from_secs(self.sent.len() as u64))?;
        let completed = client.retry(|| {
            let (store, path, id, parts) = (store.clone(), path.clone(), id.clone(), self.sent.clone());
            wait(async move { store.complete_multipart(&path, &id, parts).await })
        });
        // An earlier attempt may have succeeded, although its reply was lost.
        if let Err(e) = completed
            && !self.object.find().is_ok_and(|found| found.bytes() == self.bytes)
        {
            return Err(e);
        }
        client.uploads.lock().remove(&path);
        Ok(())
    }
}
