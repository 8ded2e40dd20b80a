//! The filters of `CLIENT LIST` and `CLIENT KILL`: those of Redis 8, and those that only Valkey 9 has.

use std::collections::BTreeSet;
use std::mem::discriminant;

use bytes::Bytes;

use crate::access::accounts::Accounts;
use crate::catalogue::errors::text;
use quorate_base::Reply;
use quorate_machine::commands::parse_i64;

/// All letters of `flags` in Redis and Valkey. Quorate's connections have only some of them.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreThIiEHN";
/// The capabilities that `CLIENT CAPA` of Valkey can declare. Quorate's connections have none.
const CAPABILITIES: &[u8] = b"r";

/// What filters compare of a connection.
#[derive(Debug)]
pub(crate) struct About<'a> {
    pub id: u64,
    pub address: &'a str,
    pub local_address: &'a str,
    /// Seconds since the connection was opened.
    pub age: u64,
    /// Seconds since it was last used.
    pub idle: u64,
    /// As `CLIENT LIST` shows them.
    pub flags: &'a str,
    pub name: &'a [u8],
    pub library: &'a [u8],
    pub library_version: &'a [u8],
    pub database: u16,
    pub user: &'a [u8],
    /// Whether the client is subscribed to channels.
    pub listens: bool,
}

/// A connection's type, as Redis defines it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Normal,
    PubSub,
    Replica,
    /// A replica's connection to its master, which doesn't exist here.
    Master,
}

#[derive(Debug)]
enum Filter {
    Ids(BTreeSet<u64>),
    Kind(Kind),
    Address(Bytes),
    LocalAddress(Bytes),
    /// An address without its port.
    Ip(Bytes),
    User(Bytes),
    Age(u64),
    Idle(u64),
    Flags(Bytes),
    Name(Bytes),
    Library(Bytes),
    LibraryVersion(Bytes),
    Database(i64),
    Capabilities(Bytes),
}

impl Filter {
    /// Parses the filter `name` and its arguments, of which there is at least one. `wanted` is false if `NOT-` was in front of the name.
    fn parse(name: &str, args: &[Bytes], wanted: bool, asks: Asks<'_>) -> Result<Filter, Reply> {
        let value = args.first().ok_or_else(Reply::syntax)?;
        let given = || value.clone();
        Ok(match name {
            "id" => Filter::Ids(ids(args, asks.lists)?),
            "type" => Filter::Kind(kind(value)?),
            "addr" => Filter::Address(given()),
            "laddr" => Filter::LocalAddress(given()),
            "ip" => Filter::Ip(given()),
            "user" if asks.accounts.get(value).is_some() => Filter::User(given()),
            "user" => return Err(Reply::err(format!("ERR No such user '{}'", text(value)))),
            "maxage" if wanted => Filter::Age(seconds(name, value)?),
            "idle" if wanted => Filter::Idle(seconds(name, value)?),
            "flags" => Filter::Flags(letters(name, value, FLAGS, wanted)?),
            "capa" => Filter::Capabilities(letters(name, value, CAPABILITIES, wanted)?),
            "name" => Filter::Name(given()),
            "lib-name" => Filter::Library(given()),
            "lib-ver" => Filter::LibraryVersion(given()),
            "db" => Filter::Database(database(value, wanted, asks.databases)?),
            _ => return Err(Reply::syntax()),
        })
    }

    fn fits(&self, about: &About<'_>) -> bool {
        match self {
            Filter::Ids(ids) => ids.contains(&about.id),
            Filter::Kind(Kind::Normal) => !about.listens && !about.flags.contains('S'),
            Filter::Kind(Kind::PubSub) => about.listens,
            Filter::Kind(Kind::Replica) => about.flags.contains('S'),
            Filter::Kind(Kind::Master) => false,
            Filter::Address(address) => address == about.address,
            Filter::LocalAddress(address) => address == about.local_address,
            Filter::Ip(ip) => {
                let host = about.address.rsplit_once(':').map_or("", |(host, _)| host);
                ip == host.trim_start_matches('[').trim_end_matches(']')
            }
            Filter::User(name) => name == about.user,
            Filter::Age(seconds) => about.age >= *seconds,
            Filter::Idle(seconds) => about.idle >= *seconds,
            Filter::Flags(flags) => flags.iter().all(|flag| about.flags.as_bytes().contains(flag)),
            Filter::Name(name) => name == about.name,
            Filter::Library(name) => name == about.library,
            Filter::LibraryVersion(version) => version == about.library_version,
            Filter::Database(number) => i64::from(about.database) == *number,
            Filter::Capabilities(capabilities) => capabilities.is_empty(),
        }
    }
}

/// What the filters are for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asks<'a> {
    /// Whether for `CLIENT LIST`, else for `CLIENT KILL`.
    pub lists: bool,
    /// How many databases there are.
    pub databases: u16,
    /// The users that there are.
    pub accounts: &'a Accounts,
}

/// Filters that a connection must fit, all of them.
#[derive(Debug)]
pub(crate) struct Filters {
    /// Each with whether the connection must fit it, or must not.
    all: Vec<(bool, Filter)>,
    /// Whether the connection that asks is left out.
    skip_me: bool,
}

impl Filters {
    /// Parses the arguments of `CLIENT LIST` or `CLIENT KILL`.
    ///
    /// # Errors
    /// The reply for an unknown filter or a wrong argument.
    pub(crate) fn parse(args: &[Bytes], asks: Asks<'_>) -> Result<Filters, Reply> {
        let mut filters = Filters {
            all: Vec::new(),
            skip_me: !asks.lists,
        };
        let mut rest = args;
        while let [option, following @ ..] = rest {
            let option = text(&option.to_ascii_lowercase());
            let negated = option.strip_prefix("not-");
            let name = negated.unwrap_or(&option);
            // Only `ID` may have several arguments: all that are numbers.
            let numbers = following.iter().take_while(|id| parse_i64(id).is_some()).count();
            let used = if name == "id" { numbers.max(1) } else { 1 };
            let Some((values, next)) = following.split_at_checked(used) else {
                return Err(Reply::syntax());
            };
            if option == "skipme" {
                filters.skip_me = yes_or_no(values)?;
            } else {
                let wanted = negated.is_none();
                filters.add(wanted, Filter::parse(name, values, wanted, asks)?);
            }
            rest = next;
        }
        Ok(filters)
    }

    /// A filter that is named twice has its last argument, but `ID` has all of them.
    fn add(&mut self, wanted: bool, filter: Filter) {
        let same = |(other, before): &(bool, Filter)| {
            *other == wanted && discriminant(before) == discriminant(&filter)
        };
        let Some(at) = self.all.iter().position(same) else {
            self.all.push((wanted, filter));
            return;
        };
        match (&mut self.all[at].1, filter) {
            (Filter::Ids(ids), Filter::Ids(more)) => ids.extend(more),
            (before, filter) => *before = filter,
        }
    }

    /// Whether the filters select a connection. `me` is the one that asks.
    #[must_use]
    pub(crate) fn select(&self, about: &About<'_>, me: u64) -> bool {
        let skipped = self.skip_me && about.id == me;
        !skipped
            && self
                .all
                .iter()
                .all(|(wanted, filter)| filter.fits(about) == *wanted)
    }
}

fn yes_or_no(values: &[Bytes]) -> Result<bool, Reply> {
    match values {
        [word] if word.eq_ignore_ascii_case(b"yes") => Ok(true),
        [word] if word.eq_ignore_ascii_case(b"no") => Ok(false),
        _ => Err(Reply::syntax()),
    }
}

fn ids(values: &[Bytes], lists: bool) -> Result<BTreeSet<u64>, Reply> {
    let least = u64::from(!lists);
    let id = |value: &Bytes| {
        let id = parse_i64(value).and_then(|id| u64::try_from(id).ok());
        id.filter(|id| *id >= least)
    };
    let all: Option<BTreeSet<u64>> = values.iter().map(id).collect();
    all.ok_or_else(|| {
        Reply::err(if lists {
            "ERR Invalid client ID"
        } else {
            "ERR client-id should be greater than 0"
        })
    })
}

fn kind(value: &Bytes) -> Result<Kind, Reply> {
    match value.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::PubSub),
        b"replica" | b"slave" => Ok(Kind::Replica),
        b"master" | b"primary" => Ok(Kind::Master),
        _ => Err(Reply::err(format!("ERR Unknown client type '{}'", text(value)))),
    }
}

fn seconds(name: &str, value: &Bytes) -> Result<u64, Reply> {
    let wrong = || Reply::err(format!("ERR {name} is not an integer or out of range"));
    let seconds = parse_i64(value).ok_or_else(wrong)?;
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| Reply::err(format!("ERR {name} should be greater than 0")))
}

/// A set of letters, all of which must be among `known`.
fn letters(name: &str, value: &Bytes, known: &[u8], wanted: bool) -> Result<Bytes, Reply> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(value.clone());
    }
    let place = if wanted {
        "provided".to_owned()
    } else {
        format!("NOT-{}", name.to_uppercase())
    };
    let value = text(value);
    Err(Reply::err(format!(
        "ERR Unknown {name} found in the {place} filter: {value}"
    )))
}

fn database(value: &Bytes, wanted: bool, databases: u16) -> Result<i64, Reply> {
    let name = if wanted { "DB" } else { "NOT-DB" };
    let wrong = || Reply::err(format!("ERR {name} is not an integer or out of range"));
    let number = parse_i64(value).ok_or_else(wrong)?;
    if (0..i64::from(databases)).contains(&number) {
        Ok(number)
    } else {
        Err(Reply::err(format!(
            "ERR {name} number should be between 0 and {}",
            databases - 1
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ABOUT: About<'static> = About {
        id: 7,
        address: "[::1]:5000",
        local_address: "127.0.0.1:6379",
        age: 60,
        idle: 5,
        flags: "Pt",
        name: b"worker",
        library: b"redis-py",
        library_version: b"5.0",
        database: 0,
        user: b"default",
        listens: true,
    };

    fn parse(line: &str, lists: bool) -> Result<Filters, Reply> {
        let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let asks = Asks {
            lists,
            databases: 16,
            accounts: &Accounts::first(),
        };
        Filters::parse(&args, asks)
    }

    fn selects(line: &str) -> bool {
        let filters = parse(line, true).unwrap_or_else(|reply| unreachable!("{line}: {reply:?}"));
        filters.select(&ABOUT, 7)
    }

    #[test]
    fn a_connection_must_fit_all_filters() {
        let fitting = [
            "ID 1 7 TYPE pubsub",
            "ID 1 ID 7",
            "NOT-ID 1 2 NOT-TYPE primary",
            "ADDR [::1]:5000 LADDR 127.0.0.1:6379 IP ::1",
            "USER default MAXAGE 60 IDLE 5",
            "FLAGS tP NOT-FLAGS Px",
            "NAME worker LIB-NAME redis-py LIB-VER 5.0 NOT-NAME work",
            "DB 0 NOT-CAPA r NOT-IP ::",
            "TYPE normal TYPE pubsub",
            "skipme no",
        ];
        for line in fitting {
            assert!(selects(line), "{line}");
        }
        let other = [
            "ID 1 TYPE pubsub",
            "ID 7 TYPE normal",
            "NOT-ID 7",
            "NOT-USER default",
            "MAXAGE 61",
            "IDLE 6",
            "FLAGS N",
            "NOT-DB 0",
            "CAPA r",
            "SKIPME yes",
        ];
        for line in other {
            assert!(!selects(line), "{line}");
        }
    }

    #[test]
    fn kill_spares_the_connection_that_asks_unless_told_otherwise() {
        let selects = |line, me| parse(line, false).is_ok_and(|filters| filters.select(&ABOUT, me));
        assert!(selects("TYPE pubsub", 8));
        assert!(!selects("TYPE pubsub", 7));
        assert!(selects("TYPE pubsub SKIPME no", 7));
    }

    #[test]
    fn wrong_filters_are_errors() {
        let wrong = [
            ("ID", "syntax error"),
            ("ID x", "Invalid client ID"),
            ("ID 1 x", "syntax error"),
            ("TYPE foo", "Unknown client type 'foo'"),
            ("NAME", "syntax error"),
            ("NOT-MAXAGE 5", "syntax error"),
            ("NOT-SKIPME yes", "syntax error"),
            ("USER bob", "No such user 'bob'"),
            ("MAXAGE x", "maxage is not an integer or out of range"),
            ("IDLE 0", "idle should be greater than 0"),
            ("FLAGS NZ", "Unknown flags found in the provided filter: NZ"),
            ("NOT-CAPA x", "Unknown capa found in the NOT-CAPA filter: x"),
            ("DB 16", "DB number should be between 0 and 15"),
            ("NOT-DB x", "NOT-DB is not an integer or out of range"),
        ];
        for (line, why) in wrong {
            let reply = parse(line, true).err();
            assert_eq!(reply, Some(Reply::err(format!("ERR {why}"))), "{line}");
        }
        let reply = parse("ID 0 SKIPME no", false).err();
        assert_eq!(reply, Some(Reply::err("ERR client-id should be greater than 0")));
    }
}
