//! Reads objects. After a broken connection, a download goes on where it was.

use std::io::{self, ErrorKind, Read};

use bytes::{Buf, Bytes};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt};

use super::Object;
use super::client::wait;
use super::failure::Failure;

/// An object as it was when it was found. Reads fail once it is replaced.
#[derive(Clone)]
pub struct Version {
    object: Object,
    found: ObjectMeta,
}

pub struct Download {
    version: Version,
    end: u64,
    open: Option<Reply>,
}

struct Reply {
    /// The position of the first byte of `piece`.
    position: u64,
    piece: Bytes,
    rest: BoxStream<'static, object_store::Result<Bytes>>,
}

impl Object {
    pub fn find(&self) -> io::Result<Version> {
        // The request would be about the bucket.
        if self.key.is_empty() {
            return Err(ErrorKind::NotFound.into());
        }
        let path = self.path()?;
        let found = self.client.request(|store| {
            let path = path.clone();
            async move { store.head(&path).await }
        })?;
        Ok(Version {
            object: self.clone(),
            found,
        })
    }
}

impl Version {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.found.size
    }

    /// Prepares to read bytes before the position `end`.
    #[must_use]
    pub fn download(&self, end: u64) -> Download {
        Download {
            version: self.clone(),
            end,
            open: None,
        }
    }

    fn get(&self, position: u64, end: u64) -> Result<Reply, Failure> {
        let (store, path) = (self.object.client.store()?, self.found.location.clone());
        // Some servers answer a range that covers everything as if there were none, which object_store refuses.
        let range = Some(position..end).filter(|range| *range != (0..self.bytes()));
        let reply = wait(async move { store.get_opts(&path, GetOptions::new().with_range(range)).await })?;
        if reply.meta.e_tag != self.found.e_tag {
            return Err(Failure::fatal("the object was replaced while it was read"));
        }
        Ok(Reply {
            position,
            piece: Bytes::new(),
            rest: reply.into_stream(),
        })
    }
}

impl Reply {
    async fn refilled(mut self) -> object_store::Result<Option<Reply>> {
        let piece = self.rest.try_next().await?;
        Ok(piece.map(|piece| Reply { piece, ..self }))
    }
}

impl Download {
    /// Reads that follow each other share one request.
    pub fn read_at(&mut self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if buffer.is_empty() || position >= self.end {
            return Ok(0);
        }
        let mut reply = self.version.object.client.retry(|| {
            let mut reply = match self.open.take() {
                Some(reply) if reply.position == position => reply,
                _ => self.version.get(position, self.end)?,
            };
            while reply.piece.is_empty() {
                reply = wait(reply.refilled())?.ok_or_else(|| Failure::lost("the reply ends too early"))?;
            }
            Ok(reply)
        })?;
        let count = (&mut reply.piece).reader().read(buffer)?;
        reply.position += count as u64;
        self.open = Some(reply);
        Ok(count)
    }
}
