//! Several commands in one transaction whose replies are wanted.

use bytes::Bytes;

use super::request::Kind;
use super::{Client, Frame, Request, Value};
use crate::error::{Error, Result};

impl Client {
    /// Executes commands as one transaction, once, and returns a reply for each, which may be an error. `SELECT` must not be among them:
    /// the connection would keep the database.
    ///
    /// # Errors
    /// As [`Client::command`]. Nothing has happened if it is [`Error::Aborted`] or [`Error::Invalid`].
    #[doc(hidden)]
    pub async fn execute(&self, commands: &[Vec<Bytes>]) -> Result<Vec<Frame>> {
        let commands = commands.iter().map(|words| Request::of_words(words, Kind::Write));
        let multi = std::iter::once(Request::read("MULTI"));
        let requests: Vec<Request> = multi.chain(commands).chain([Request::read("EXEC")]).collect();
        let count = requests.len() - 2;
        match self.send(&requests.iter().collect::<Vec<_>>(), true).await? {
            Value::Array(replies) if replies.len() == count => {
                Ok(replies.into_iter().map(Frame::from).collect())
            }
            other => Err(Error::Invalid(format!("EXEC returned {other:?}"))),
        }
    }
}
