//! The conditions that a client gives to `EXEC`. They are checked with those of its `WATCH`, by the commit.

use bytes::Bytes;

use super::client_state::NO_DATABASE;
use super::requests::Session;
use crate::burst::{self, Item};
use crate::catalogue::conditions::parse;
use quorate_base::Reply;
use quorate_base::database::key_in;
use quorate_base::limits::{KEY_BYTES_MAX, WATCHED_KEYS_MAX};
use quorate_cluster::{Execution, Outcome};
use quorate_machine::{Command, Condition};

impl Session {
    /// The keys are those of the database that is selected now, before the queued commands run.
    ///
    /// # Errors
    /// Why the transaction is discarded.
    pub(super) fn conditions_of(&self, args: &[Bytes]) -> Result<Vec<Condition>, Reply> {
        if args.is_empty() {
            return Ok(Vec::new());
        }
        let all = parse(args).ok_or_else(|| Reply::err("ERR invalid check condition syntax"))?;
        if self.state.no_database {
            return Err(Reply::err(NO_DATABASE));
        }
        if all.len() > WATCHED_KEYS_MAX || all.iter().any(|(at, _)| args[*at].len() > KEY_BYTES_MAX) {
            return Err(Reply::err(format!(
                "ERR EXEC takes {WATCHED_KEYS_MAX} conditions at the most, and a key may have {KEY_BYTES_MAX} bytes"
            )));
        }
        let each = all.into_iter().map(|(at, wanted)| Condition::Value {
            key: key_in(self.state.database, &args[at]),
            wanted,
        });
        Ok(each.collect())
    }

    /// After a transaction has had no effect: whether the first of its conditions that fails is a comparison with a key that holds no string.
    /// Shards don't tell why a condition fails, so this reads the keys once more. If they have changed meanwhile, the error is right for the
    /// moment of that read, and nil is never wrong about the effect.
    pub(super) async fn compares_wrong_type(&self, mut conditions: Vec<Condition>) -> bool {
        let length_of = |one: &Condition| {
            Some(Command::StrLen {
                key: one.compared_key()?.clone(),
            })
        };
        let (places, lengths): (Vec<usize>, Vec<Item>) = (0..)
            .zip(&conditions)
            .filter_map(|(at, one)| Some((at, Item::Run(length_of(one)?))))
            .unzip();
        let replies = burst::run_all(&self.node, lengths).await;
        let Some(first) = replies.iter().position(|reply| *reply == Reply::wrong_type()) else {
            return false;
        };
        let commands = Vec::from_iter(length_of(&conditions[places[first]]));
        conditions.truncate(places[first]);
        let look = Execution {
            commands,
            conditions,
            ..Execution::default()
        };
        self.node.execute(&self.context, look).await == Ok(Outcome::Replies(vec![Reply::wrong_type()]))
    }
}
