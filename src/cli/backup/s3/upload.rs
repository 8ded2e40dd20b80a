//! Writes objects whose size isn't known in advance. Memory holds one part, so that it can be sent again.

use std::io::{self, ErrorKind};
use std::time::Duration;

use rusty_s3::actions::CreateMultipartUpload;

use super::Object;
use super::client::{Failure, header, request, text, word};

/// S3's limit.
const PARTS_MAX: usize = 10_000;
/// Some servers want parts of one size. So they grow only after 125 GiB, and then last for 625 GiB.
pub const PART_BYTES: usize = 16 << 20;
const SMALL_PARTS: usize = 8000;
const LARGE_PART_BYTES: usize = 256 << 20;
/// Time for the server to join the parts: this, and a second for each.
const JOINING: Duration = Duration::from_secs(15);

/// The object appears only by [`Upload::finish`]. Without that, [`Object::abort_uploads`] frees its parts.
pub struct Upload {
    object: Object,
    part: Vec<u8>,
    /// Of the parts that were sent.
    etags: Vec<String>,
    bytes: u64,
}

impl Object {
    #[must_use]
    pub fn upload(&self) -> Upload {
        Upload {
            object: self.clone(),
            part: Vec::with_capacity(PART_BYTES),
            etags: Vec::new(),
            bytes: 0,
        }
    }

    /// Aborts all unfinished uploads of this object's client.
    pub fn abort_uploads(&self) -> io::Result<()> {
        let client = &self.client;
        let uploads = std::mem::take(&mut *client.uploads.lock());
        uploads.iter().try_for_each(|(key, id)| {
            client.delete(
                &client
                    .bucket()
                    .abort_multipart_upload(Some(client.keys()), key, id),
            )
        })
    }
}

impl Upload {
    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        loop {
            let full = if self.etags.len() < SMALL_PARTS {
                PART_BYTES
            } else {
                LARGE_PART_BYTES
            };
            let (fitting, rest) = bytes.split_at(bytes.len().min(full - self.part.len()));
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
        let Object { client, key } = &self.object;
        if let Some(id) = client.uploads.lock().get(key) {
            return Ok(id.clone());
        }
        let action = client.bucket().create_multipart_upload(Some(client.keys()), key);
        client.retry(|| {
            let reply = text(client.send(request(&action), "")?)?;
            // The parser wants Amazon's XML namespace, which some servers leave out.
            let parsed = CreateMultipartUpload::parse_response(&reply);
            let id = parsed
                .as_ref()
                .map_or_else(|_| word(&reply, "UploadId"), |parsed| Some(parsed.upload_id()));
            let id = id.ok_or_else(Failure::unexpected)?;
            client.uploads.lock().insert(key.clone(), id.into());
            Ok(id.into())
        })
    }

    fn send_part(&mut self) -> io::Result<()> {
        if self.etags.len() == PARTS_MAX {
            return Err(io::Error::other(
                "the shard is too large for an object: add shards",
            ));
        }
        let Object { client, key } = &self.object;
        let (id, number) = (self.id()?, self.etags.len() as u16 + 1);
        let action = client.bucket().upload_part(Some(client.keys()), key, number, &id);
        let etag = client.retry(|| {
            let reply = client.send(super::client::storing(&action, &self.part), &self.part[..])?;
            header(&reply, "etag")
                .map(String::from)
                .ok_or_else(Failure::unexpected)
        })?;
        self.etags.push(etag);
        self.part.clear();
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        if self.etags.is_empty() {
            return self.object.put(&self.part);
        }
        self.send_part()?;
        let Object { client, key } = &self.object;
        let (id, etags) = (self.id()?, self.etags.iter().map(String::as_str));
        let action = client
            .bucket()
            .complete_multipart_upload(Some(client.keys()), key, &id, etags);
        let (body, limit) = (
            action.clone().body(),
            JOINING + Duration::from_secs(self.etags.len() as u64),
        );
        let completed = client.retry(|| {
            // The status is sent before the outcome is known.
            let reply = text(client.send_slow(request(&action), &body, limit)?)?;
            if reply.contains("</CompleteMultipartUploadResult>") {
                return Ok(());
            }
            Err(Failure::Transient(
                word(&reply, "Code")
                    .unwrap_or("the upload was not completed")
                    .into(),
            ))
        });
        let is_there = || self.object.find().is_ok_and(|found| found.bytes == self.bytes);
        match completed {
            // An earlier attempt has succeeded, and its reply was lost.
            Err(e) if e.kind() == ErrorKind::NotFound && is_there() => {}
            other => other?,
        }
        client.uploads.lock().remove(key);
        Ok(())
    }
}
