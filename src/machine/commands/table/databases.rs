//! Parses commands for a database. Clients name keys without it, so the names among the arguments are replaced by keys first.

use std::borrow::Cow;

use bytes::Bytes;

use super::{Form, Spec, checked, parse_plain};
use crate::arrangement::Arrangement;
use crate::commands::keys::{database, no_such_database};
use crate::commands::{Command, sort};
use quorate_base::Reply;
use quorate_base::database::{is_marked, key_in};

/// The database that a client or script has selected, and how many there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Where {
    pub database: u16,
    pub databases: u16,
}

impl Where {
    /// The database that `SELECT` chooses.
    ///
    /// # Errors
    /// There is no such database.
    pub fn select(self, index: &[u8]) -> Result<u16, Reply> {
        let number = database(index)?;
        if number < self.databases {
            Ok(number)
        } else {
            Err(no_such_database())
        }
    }
}

/// Parses a client's command.
///
/// # Errors
/// As for [`super::parse`]. Also if it names a database that doesn't exist.
pub fn parse_in(spec: &'static Spec, args: &[Bytes], at: Where) -> Result<Command, Reply> {
    let scripted = match spec.run {
        // Such a script gets the names as its arguments, and finds the keys by itself.
        Form::Scripted(_, script) => script(spec.name, args),
        _ => None,
    };
    let Some(mut script) = scripted else {
        return parse_plain_in(spec, args, at);
    };
    if let Some(eval) = script.eval_mut() {
        eval.database = at.database;
        for key in &mut eval.keys {
            *key = key_in(at.database, key);
        }
    }
    checked(script)
}

/// Parses a command that a script calls.
///
/// # Errors
/// Those of [`parse_in`].
pub fn parse_plain_in(spec: &'static Spec, args: &[Bytes], at: Where) -> Result<Command, Reply> {
    let mut command = parse_plain(spec, &with_keys(spec, args, at.database))?;
    if let Some(eval) = command.eval_mut() {
        eval.database = at.database;
    }
    if command.names_database_from(at.databases) {
        return Err(no_such_database());
    }
    Ok(command.within(spec.name, at.database))
}

/// The positions of the keys among the arguments. Those that `SORT` finds by patterns are not among them.
#[must_use]
pub fn key_places(spec: &Spec, args: &[Bytes]) -> Vec<usize> {
    let place =
        |name: &&Bytes| (std::ptr::from_ref(*name).addr() - args.as_ptr().addr()) / size_of::<Bytes>();
    spec.keys.among(args).iter().map(place).collect()
}

/// The arguments with keys instead of names.
#[must_use]
pub fn with_keys<'a>(spec: &Spec, args: &'a [Bytes], database: u16) -> Cow<'a, [Bytes]> {
    if database == 0 && !args.iter().any(|arg| is_marked(arg)) {
        return Cow::Borrowed(args);
    }
    let mut places = key_places(spec, args);
    if spec.has_patterns() {
        places.extend(sort::patterns(args));
    }
    let mut args = args.to_vec();
    for place in places {
        args[place] = key_in(database, &args[place]);
    }
    Cow::Owned(args)
}

impl Command {
    /// Whether the command names a database with this number or a higher one.
    fn names_database_from(&self, first: u16) -> bool {
        let database = |key: &Bytes| quorate_base::database::split(key).0;
        match self {
            Command::Copy(copy) => database(&copy.to) >= first,
            Command::Move { to, .. } => database(to) >= first,
            Command::Arrange(arrangement) => arrangement.named().any(|named| named >= first),
            _ => false,
        }
    }

    /// The same command of a memcached client, whose keys lie in this database.
    #[must_use]
    pub fn of_memcached_in(mut self, database: u16) -> Command {
        if let Command::Memcached(memcached) = &mut self {
            for key in memcached.keys_mut() {
                if database != 0 || is_marked(key) {
                    *key = key_in(database, key);
                }
            }
        }
        self.within("flushdb", database)
    }

    /// The command with this name, which was parsed without a database, for one.
    #[must_use]
    pub fn within(self, name: &str, database: u16) -> Command {
        match self {
            Command::Flush if name == "flushdb" => Command::Arrange(Arrangement::empty(database)),
            Command::Keys { .. } | Command::RandomKey | Command::DbSize | Command::Scan(_)
                if database != 0 =>
            {
                Command::Within {
                    database,
                    command: Box::new(self),
                }
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Touches;
    use crate::commands::find;

    fn parsed(text: &str, database: u16) -> Result<Command, Reply> {
        let words: Vec<Bytes> = text.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let at = Where {
            database,
            databases: 16,
        };
        parse_in(find(&words[0]).expect("a command"), &words[1..], at)
    }

    fn keys(text: &str, database: u16) -> Vec<String> {
        let command = parsed(text, database).expect("it is parsed");
        let Touches::Keys(keys) = command.touches() else {
            return vec!["all".into()];
        };
        keys.iter()
            .map(|key| quorate_base::database::shown(key).into_owned())
            .collect()
    }

    #[test]
    fn commands_name_keys_of_the_selected_database() {
        let (a, b) = ("a (database 3)", "b (database 3)");
        for (text, expected) in [
            ("SET a 1", &[a][..]),
            ("MSET a a b b", &[a, b]),
            ("BLPOP a b 0", &[a, b]),
            ("ZUNIONSTORE a 1 b", &[a, b]),
            ("EVAL a 2 a b a", &[a, b]),
            ("XREAD STREAMS a b 0 0", &[a, b]),
            ("SORT a BY w_* GET # STORE b", &[a, b]),
            ("SORT a BY nosort STORE b", &[a, b]),
            ("OBJECT ENCODING a", &[a]),
            ("MOVE a 0", &[a, "a"]),
            ("COPY a b DB 5", &[a, "b (database 5)"]),
            ("COPY a b", &[a, b]),
            ("DBSIZE", &["all"]),
        ] {
            assert_eq!(keys(text, 3), expected, "{text}");
        }
        assert_eq!(keys("SET a 1", 0), ["a"]);
    }

    #[test]
    fn databases_that_do_not_exist_are_refused() {
        for text in [
            "MOVE a 16",
            "COPY a b DB 16",
            "SWAPDB 1 16",
            "SWAPDB 99999 1",
            "MOVE a -1",
        ] {
            let Err(Reply::Error(why)) = parsed(text, 0) else {
                panic!("{text} is accepted");
            };
            assert_eq!(why, "ERR DB index is out of range", "{text}");
        }
        assert!(parsed("MOVE a 0", 0).is_err(), "the same database");
        assert!(parsed("SWAPDB 15 0", 3).is_ok());
    }
}
