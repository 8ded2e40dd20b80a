//! Reads objects. After a broken connection, a download goes on where it was.

use std::io::{self, ErrorKind, Read};

use ureq::BodyReader;

use super::Object;
use super::client::{Failure, header, request};

/// An object as it was when it was found. Reads fail once it is replaced.
#[derive(Clone)]
pub struct Version {
    object: Object,
    etag: Option<String>,
    pub bytes: u64,
}

pub struct Download {
    version: Version,
    end: u64,
    /// The open reply, with the position of its next byte.
    body: Option<(u64, BodyReader<'static>)>,
}

impl Object {
    pub fn find(&self) -> io::Result<Version> {
        // The request would be about the bucket.
        if self.key.is_empty() {
            return Err(ErrorKind::NotFound.into());
        }
        let client = &self.client;
        let action = client.bucket().head_object(Some(client.keys()), &self.key);
        client.retry(|| {
            let reply = client.send(request(&action), ())?;
            let bytes = header(&reply, "content-length").and_then(|bytes| bytes.parse().ok());
            Ok(Version {
                object: self.clone(),
                etag: header(&reply, "etag").map(String::from),
                bytes: bytes.ok_or_else(Failure::unexpected)?,
            })
        })
    }
}

impl Version {
    /// Prepares to read bytes before the position `end`.
    #[must_use]
    pub fn download(&self, end: u64) -> Download {
        Download {
            version: self.clone(),
            end,
            body: None,
        }
    }

    fn get(&self, first: u64, last: u64) -> Result<BodyReader<'static>, Failure> {
        let Object { client, key } = &self.object;
        let action = client.bucket().get_object(Some(client.keys()), key);
        let reply = client.send(
            request(&action).header("range", format!("bytes={first}-{last}")),
            (),
        )?;
        if header(&reply, "etag") != self.etag.as_deref() {
            return Err(Failure::Permanent(
                ErrorKind::Other,
                "the object was replaced while it was read".into(),
            ));
        }
        // A server that ignores the range sends the whole object.
        if !header(&reply, "content-range")
            .unwrap_or("bytes 0-")
            .starts_with(&format!("bytes {first}-"))
        {
            return Err(Failure::unexpected());
        }
        Ok(reply.into_body().into_reader())
    }
}

impl Download {
    /// Reads that follow each other share one request.
    pub fn read_at(&mut self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if buffer.is_empty() || position >= self.end {
            return Ok(0);
        }
        self.version.object.client.retry(|| {
            let mut body = match self.body.take() {
                Some((next, body)) if next == position => body,
                _ => self.version.get(position, self.end - 1)?,
            };
            let count = body.read(buffer).map_err(ureq::Error::from)?;
            if count == 0 {
                return Err(Failure::Transient("the reply ends too early".into()));
            }
            self.body = Some((position + count as u64, body));
            Ok(count)
        })
    }
}
