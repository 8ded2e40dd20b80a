//! Several reads at one moment.

use tracing::Instrument;

use super::{Client, FromReply, Request};
use crate::error::{Error, Result};

/// Reads for [`Client::snapshot`]. It has a method for each command that reads keys.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Reads {
    requests: Vec<Request>,
    /// The name of a request that doesn't only read.
    refused: Option<&'static str>,
}

impl Reads {
    pub fn new() -> Reads {
        Reads::default()
    }

    /// Adds a read that has no method of its own.
    pub fn read(mut self, request: Request) -> Reads {
        if request.is_plain_read() {
            self.requests.push(request);
        } else {
            self.refused = Some(request.name());
        }
        self
    }
}

impl Client {
    /// Reads any keys as they are at one moment, whichever nodes have them. The replies become a tuple, or a `Vec` if they are of one type.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 4)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// use quorate::client::Reads;
    ///
    /// client.set("balance", "70").await?;
    /// client.rpush("payments", [30]).await?;
    /// let reads = Reads::new().get("balance").lrange("payments", 0, -1);
    /// let (balance, payments): (i64, Vec<i64>) = client.snapshot(reads).await?;
    /// assert_eq!(balance + payments.iter().sum::<i64>(), 100);
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`] also if one of the commands writes or fails.
    pub async fn snapshot<R: FromReply>(&self, reads: Reads) -> Result<R> {
        if let Some(name) = reads.refused {
            return Err(Error::Invalid(format!(
                "{name} is not read-only, so it can't be part of a snapshot"
            )));
        }
        reads.requests.iter().try_for_each(Request::check)?;
        let multi = Request::read("MULTI");
        // Together on a shared connection, so that no other request gets between them.
        let exec = Request::read("EXEC").after([&multi].into_iter().chain(&reads.requests));
        let span = tracing::debug_span!(target: crate::LOG_TARGET, "quorate", command = "snapshot");
        let reply = self
            .ask(&exec, 1 + reads.requests.len(), false)
            .instrument(span)
            .await?;
        R::from_reply(reply)
    }
}
