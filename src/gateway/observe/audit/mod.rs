//! The audit log: a line for each administrative command, with its user, client and outcome. Their declarations say which these are.

mod secrets;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{monitors, slowlog};
use crate::access::accounts::{Account, Login};
use crate::catalogue::table;
use quorate_base::Reply;
use quorate_base::bounds::AUDITED_REFUSALS_MAX;

const WINDOW: Duration = Duration::from_secs(60);
/// Longest user name and outcome.
const CHARS_MAX: usize = 256;

/// Limits the lines about refusals.
#[derive(Debug, Default)]
struct Allowance {
    begun: Option<Instant>,
    logged: usize,
    omitted: u64,
}

impl Allowance {
    /// If another line may be logged, returns how many were omitted before it.
    fn take(&mut self) -> Option<u64> {
        if self.begun.is_none_or(|begun| begun.elapsed() >= WINDOW) {
            (self.begun, self.logged) = (Some(Instant::now()), 0);
        }
        if AUDITED_REFUSALS_MAX.is_reached(self.logged) {
            self.omitted += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

/// A node's audit log. Strangers have their own allowance, so that they can't hide the attempts of users.
#[derive(Default)]
pub(crate) struct Audit {
    strangers: Arc<Mutex<Allowance>>,
    users: Arc<Mutex<Allowance>>,
}

impl Audit {
    /// The entry for a request, if it is an administrative one.
    pub(crate) fn entry(
        &self,
        login: &Login,
        client: &str,
        database: u16,
        request: &[Bytes],
    ) -> Option<Entry> {
        let account = (!login.is_stranger).then_some(&*login.account);
        self.entry_of(account, client, database, request)
    }

    /// As [`Audit::entry`]. A client without an account has not logged in.
    pub(crate) fn entry_of(
        &self,
        account: Option<&Account>,
        client: &str,
        database: u16,
        request: &[Bytes],
    ) -> Option<Entry> {
        if !table::is_audited(request) {
            return None;
        }
        let (shown, mut command) = (secrets::hidden(request), String::new());
        for arg in slowlog::shortened(&shown) {
            monitors::quote(&mut command, &arg);
            command.push(' ');
        }
        command.pop();
        let allowance = match account {
            None => Some(&self.strangers),
            Some(account) if account.is_unrestricted || account.user.check(request).is_ok() => None,
            Some(_) => Some(&self.users),
        };
        Some(Entry {
            user: account.map(|account| cut(&String::from_utf8_lossy(&account.name))),
            client: client.to_owned(),
            database,
            command,
            has_secrets: shown != request,
            allowance: allowance.cloned(),
            queued_at: None,
        })
    }
}

fn cut(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

/// The first word of an error. The rest may quote arguments.
fn code(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

/// A line that lacks only its outcome.
#[derive(Debug)]
pub(crate) struct Entry {
    user: Option<String>,
    client: String,
    database: u16,
    command: String,
    has_secrets: bool,
    /// Only if the client has no right to the command.
    allowance: Option<Arc<Mutex<Allowance>>>,
    /// Its position in a transaction. It is then logged with the reply to `EXEC`.
    pub queued_at: Option<usize>,
}

impl Entry {
    pub(crate) fn log(&self, reply: &Reply) {
        self.write(self.failure(reply).map_or(Ok("ok"), Err));
    }

    /// For a command of a script, whose commit is still to come.
    pub(crate) fn log_in_script(&self, reply: &Reply) {
        self.write(self.failure(reply).map_or(Ok("called by a script"), Err));
    }

    fn failure<'a>(&self, reply: &'a Reply) -> Option<&'a str> {
        let own = match (self.queued_at, reply) {
            (None, _) => reply,
            (Some(at), Reply::Array(all)) => all.get(at)?,
            // It may be about another command, with secrets.
            (Some(_), Reply::Error(why)) => return Some(code(why)),
            (Some(_), _) => return Some("not run: a watched key has changed"),
        };
        match own {
            Reply::Error(why) if self.has_secrets => Some(code(why)),
            Reply::Error(why) => Some(why.as_str()),
            _ => None,
        }
    }

    fn write(&self, outcome: Result<&str, &str>) {
        let allowance = self.allowance.as_ref().filter(|_| outcome.is_err());
        let Some(omitted) = allowance.map_or(Some(0), |allowance| allowance.lock().take()) else {
            return;
        };
        let (Ok(outcome) | Err(outcome)) = outcome;
        let outcome = cut(outcome);
        // As a warning, so that `--log warn` keeps it.
        tracing::warn!(
            target: "quorate::audit",
            user = self.user.as_deref(),
            client = self.client.as_str(),
            db = self.database,
            outcome = outcome.as_str(),
            omitted_refusals = (omitted > 0).then_some(omitted),
            "{}",
            self.command
        );
    }
}

/// The entries of a burst, each with the position of its reply among those that are still to come.
#[derive(Default)]
pub(crate) struct Pending(VecDeque<(usize, Entry)>);

impl Pending {
    pub(crate) fn add(&mut self, at: usize, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            self.0.push_back((at, entry));
        }
    }

    /// Logs the entries that the next replies answer.
    pub(crate) fn answer(&mut self, replies: &[Reply]) {
        while let Some((at, entry)) = self.0.front()
            && let Some(reply) = replies.get(*at)
        {
            entry.log(reply);
            self.0.pop_front();
        }
        for (at, _) in &mut self.0 {
            *at -= replies.len();
        }
    }
}

/// A write may have run although its client has left before the earlier replies were sent.
impl Drop for Pending {
    fn drop(&mut self) {
        for (_, entry) in &self.0 {
            entry.write(Err("UNKNOWN the command got no reply"));
        }
    }
}
