//! `quorate feed`: creates, lists and drops change feeds, and prints their transactions as JSON lines.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::client::{Client, Error, FeedStart, Options};
use serde_json::Value;

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit, Failure};
use super::reply::{cell, value};
use super::status::size;
use super::table::Table;

/// Exit code if the feed no longer has the entries to print.
const GAP: u8 = 3;
/// Exit code if a feed has failed.
const ENDED: u8 = 4;

/// Options of `quorate feed`.
#[derive(Debug, Args)]
pub struct FeedOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// Database that has the feed's own key.
    #[arg(long, global = true, default_value_t = 0, value_name = "N")]
    key_db: u16,
    /// For `list` and `info`: print JSON instead of a table.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    what: FeedCommand,
}

// No argument may be named `key`: that is the global option for TLS.
#[derive(Debug, Subcommand)]
enum FeedCommand {
    /// Create a feed: a stream that gets every committed change of matching keys.
    Create(Create),
    /// List the feeds with their states and sizes.
    List,
    /// Show the options, the state and the size of a feed.
    Info {
        /// Key of the feed.
        #[arg(value_name = "KEY")]
        feed: OsString,
    },
    /// Remove a feed with all its entries.
    Drop {
        /// Key of the feed.
        #[arg(value_name = "KEY")]
        feed: OsString,
    },
    /// Print a line of JSON for each transaction and each mark, and wait for more.
    ///
    /// A line is `{"id":"…","changes":[…]}`. One with `"mark":true` has no changes, and says that the lines up to it lead to a state that
    /// the cluster really had. If a node fails, it goes on by another one. To resume later, pass the last id to --from.
    Tail(Tail),
}

#[derive(Debug, Args)]
struct Create {
    /// Key for the feed's stream. It must not exist.
    #[arg(value_name = "KEY")]
    feed: OsString,
    /// Only changes of keys with this prefix; may be repeated. Default: all keys.
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Only changes in this database. Default: all databases.
    #[arg(long, value_name = "N")]
    db: Option<u16>,
    /// Drop entries at this age in milliseconds.
    #[arg(long, value_name = "MS")]
    max_age_ms: Option<u64>,
    /// Drop the oldest entries when the feed has more bytes than this, such as 512mb or 2Gi.
    #[arg(long, value_name = "BYTES", value_parser = super::parse_size)]
    max_bytes: Option<u64>,
}

#[derive(Debug, Args)]
struct Tail {
    /// Key of the feed.
    #[arg(value_name = "KEY")]
    feed: OsString,
    /// Start after this id, at the oldest transaction that is retained, or after the newest one.
    #[arg(long, default_value = "newest", value_name = "ID|oldest|newest", value_parser = start)]
    from: FeedStart,
    /// Exit after so many lines, including marks.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

fn start(text: &str) -> Result<FeedStart, &'static str> {
    let expected = "expected oldest, newest or an id such as 1767225600000-17";
    text.parse().map_err(|_| expected)
}

/// Exit code 1 if no node answered or the command was refused, 3 if `tail` is behind the feed's retention, 4 if a feed has ended.
pub fn run(options: &FeedOptions) -> Exit {
    let runtime = crate::cli::runtime()?;
    let nodes = options.nodes.nodes()?.for_application();
    runtime.block_on(async {
        let client = connect(options, &nodes).await?;
        execute(options, &client).await.map_err(failure)
    })
}

async fn connect(options: &FeedOptions, nodes: &Nodes) -> Result<Client, String> {
    let addresses = options.nodes.reach(nodes).await?;
    let client = nodes.client(&addresses, Options::default()).await?;
    match options.key_db {
        0 => Ok(client),
        db => client.select(db).await.map_err(|e| format!("--key-db {db}: {e}")),
    }
}

fn failure(error: Error) -> Failure {
    let code = if error.is_feed_gap() {
        GAP
    } else if error.is_feed_ended() {
        ENDED
    } else {
        1
    };
    let why = match error {
        Error::Invalid(why) => why,
        other => other.to_string(),
    };
    Failure { code, why }
}

async fn execute(options: &FeedOptions, client: &Client) -> Result<ExitCode, Error> {
    let missing = |feed: &OsString| Error::Invalid(format!("there is no feed '{}'", feed.display()));
    let said = match &options.what {
        FeedCommand::Tail(tail) => return tail.follow(client).await,
        FeedCommand::Create(create) => {
            let key = create.feed.as_encoded_bytes();
            client.feed_create(key, &create.options()).await?;
            let done = format!("created the feed '{}'\n", create.feed.display());
            return Ok(out::finish(&done, 0));
        }
        FeedCommand::Drop { feed } => {
            if !client.feed_drop(feed.as_encoded_bytes()).await? {
                return Err(missing(feed));
            }
            let done = format!("dropped the feed '{}'\n", feed.display());
            return Ok(out::finish(&done, 0));
        }
        FeedCommand::List => value(client.command(&["FEED", "LIST"], false).await?),
        FeedCommand::Info { feed } => {
            let words = [&b"FEED"[..], b"INFO", feed.as_encoded_bytes()];
            match value(client.command(&words, false).await?) {
                Value::Null => return Err(missing(feed)),
                info => info,
            }
        }
    };
    let text = match &said {
        said if options.json => format!("{said}\n"),
        Value::Array(feeds) => table(feeds),
        feed => lines(feed),
    };
    let feeds = said.as_array().map_or(std::slice::from_ref(&said), Vec::as_slice);
    let has_ended = feeds.iter().any(|feed| feed["state"] == "ended");
    Ok(out::finish(&text, if has_ended { ENDED } else { 0 }))
}

impl Create {
    fn options(&self) -> quorate::client::FeedOptions {
        let mut options = quorate::client::FeedOptions::default();
        for prefix in &self.prefix {
            options = options.prefix(prefix.as_encoded_bytes());
        }
        if let Some(db) = self.db {
            options = options.db(db);
        }
        if let Some(ms) = self.max_age_ms {
            options = options.max_age(Duration::from_millis(ms));
        }
        if let Some(bytes) = self.max_bytes {
            options = options.max_bytes(bytes);
        }
        options
    }
}

impl Tail {
    async fn follow(&self, client: &Client) -> Result<ExitCode, Error> {
        let mut feed = client
            .feed(self.feed.as_encoded_bytes(), self.from.clone())
            .await?;
        for _ in 0..self.count.unwrap_or(u64::MAX) {
            let item = match feed.next().await {
                Ok(item) => item,
                Err(error @ Error::Invalid(_)) => return Err(error),
                Err(error) => {
                    out::error(format_args!(
                        "{error}\nTo resume, pass --from {}",
                        feed.position()
                    ));
                    return Ok(ExitCode::FAILURE);
                }
            };
            let line = serde_json::to_string(&item).map_err(|e| Error::Invalid(e.to_string()))?;
            match out::print_more(&(line + "\n")) {
                Some(true) => {}
                Some(false) => return Ok(ExitCode::FAILURE),
                None => break,
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// A filter of a feed, which may be missing or empty.
fn or_all(filter: &Value) -> String {
    if filter.is_null() || filter.as_array().is_some_and(Vec::is_empty) {
        return "(all)".into();
    }
    cell(filter)
}

/// One row per feed. Why it has ended follows on a line of its own, since it can be long.
fn table(feeds: &[Value]) -> String {
    if feeds.is_empty() {
        return "there are no feeds\n".into();
    }
    let header = [
        "key", "key db", "state", "entries", "size", "last id", "db", "prefixes",
    ];
    let mut table = Table::new(&header, &[1, 3, 4]);
    for feed in feeds {
        let mut row = ["key", "key-db", "state", "length"]
            .map(|name| cell(&feed[name]))
            .to_vec();
        row.extend([size(&feed["bytes"]), cell(&feed["last-id"])]);
        row.extend([or_all(&feed["db"]), or_all(&feed["prefixes"])]);
        table.row(row);
        if let Some(why) = feed["error"].as_str() {
            table.line(format!("    {why}"));
        }
    }
    table.to_string()
}

/// One line per field, under the names that `FEED INFO` has.
fn lines(feed: &Value) -> String {
    let mut table = Table::new(&["key", &cell(&feed["key"])], &[]);
    let names = "key-db state error prefixes db max-age-ms max-bytes length bytes last-id trimmed-id";
    for name in names.split(' ') {
        let show = if matches!(name, "prefixes" | "db") {
            or_all
        } else {
            cell
        };
        table.row(vec![name.into(), show(&feed[name])]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn wrong_arguments_are_refused() {
        let parses = |line: &str| Cli::try_parse_from(line.split(' ')).is_ok();
        assert!(parses(
            "quorate feed create f --prefix a --prefix b --db 1 --max-age-ms 5"
        ));
        assert!(parses(
            "quorate feed tail f --from 5-1 --count 2 --cert c.pem --key k.pem"
        ));
        assert!(!parses("quorate feed tail f --from first"));
        assert!(!parses("quorate feed drop"));
    }

    #[test]
    fn the_list_says_why_a_feed_has_ended() {
        let feed = json!({
            "key": "f", "key-db": 0, "state": "ended", "error": "why", "length": 2, "bytes": 2048, "last-id": "5-2",
            "db": null, "prefixes": ["a", "b"],
        });
        let expected = [
            "key  key db  state  entries   size  last id  db     prefixes",
            "f         0  ended        2  2 KiB  5-2      (all)  a, b",
            "    why",
        ];
        assert_eq!(table(&[feed]).lines().collect::<Vec<_>>(), expected);
    }
}
