//! Lists all keys of a source by `SCAN`, master by master and database by database.

use std::collections::VecDeque;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;

use super::Source;
use crate::import::job::Failed;
use crate::import::mark::Progress;
use crate::import::target::command;

const PAGE: &str = "1000";
/// The cursor of the first page. After the last one, it comes again.
const FIRST: &str = "0";

pub(crate) struct Walk {
    /// The masters and databases that aren't done.
    left: VecDeque<(usize, u16)>,
    cursor: String,
    /// The number of keys when the walk began.
    pub whole: u64,
}

impl Walk {
    pub(crate) async fn new(source: &mut Source) -> Result<Walk, Failed> {
        source.learn_feeds().await?;
        let (mut left, mut whole) = (VecDeque::new(), 0);
        for (number, master) in source.masters.iter_mut().enumerate() {
            for (database, size) in master.old.sizes().await? {
                left.push_back((number, database));
                whole += size.keys;
            }
        }
        let cursor = FIRST.into();
        Ok(Walk { left, cursor, whole })
    }

    /// The databases that aren't done.
    pub(crate) fn databases(&self) -> Vec<u16> {
        let mut all: Vec<u16> = self.left.iter().map(|(_, database)| *database).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Where the next page begins. `None` at the end.
    pub(crate) fn place(&self) -> Option<Progress> {
        self.left.front().map(|&(master, database)| Progress::Scan {
            master,
            database,
            cursor: self.cursor.clone(),
        })
    }

    /// Goes to the place of an earlier walk over the same processes.
    pub(crate) fn go_to(&mut self, place: &Progress) {
        if let Progress::Scan {
            master,
            database,
            cursor,
        } = place
        {
            self.left.retain(|&part| part >= (*master, *database));
            if self.left.front() == Some(&(*master, *database)) {
                self.cursor.clone_from(cursor);
            }
        }
    }

    /// The next keys, with their databases. `None` at the end.
    pub(crate) async fn page(&mut self, source: &mut Source) -> Result<Option<Vec<(u16, Bytes)>>, Failed> {
        let Some(&(master, database)) = self.left.front() else {
            return Ok(None);
        };
        let scan = [command(&["SCAN", &self.cursor, "COUNT", PAGE])];
        let replies = source.masters[master].old.ask_in(database, &scan).await?;
        let wrong = || Failed::told(format!("the old server's reply to SCAN is {replies:?}"));
        let Some(Reply::Array(page)) = replies.first() else {
            return Err(wrong());
        };
        let [Reply::BulkString(next), Reply::Array(keys)] = &page[..] else {
            return Err(wrong());
        };
        self.cursor = String::from_utf8_lossy(next).into_owned();
        if self.cursor == FIRST {
            self.left.pop_front();
        }
        let key = |reply: &Reply| match reply {
            // A copy, since a key that is remembered would keep the whole page.
            Reply::BulkString(key) => Ok((database, Bytes::copy_from_slice(key))),
            _ => Err(wrong()),
        };
        keys.iter().map(key).collect::<Result<_, _>>().map(Some)
    }
}
