//! The two forms of libpq's connection strings: URLs, and `keyword=value` lists. Errors quote no value, since a misplaced password could be
//! in it.

use percent_encoding::percent_decode_str;

const FORMS: &str =
    "write it as postgres://USER@HOST:PORT/DATABASE, or as host=HOST user=USER dbname=DATABASE";

/// Names and values in the order of the text.
pub(super) fn pairs(text: &str) -> Result<Vec<(String, String)>, String> {
    match text.split_once("://") {
        Some(("postgres" | "postgresql", rest)) => url(rest),
        Some((scheme, _)) if !scheme.contains('=') => Err(FORMS.into()),
        _ if !text.contains('=') => Err(FORMS.into()),
        _ => keywords(text),
    }
}

fn url(rest: &str) -> Result<Vec<(String, String)>, String> {
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
    if database.contains('@') || query.contains('@') && !rest.contains('@') && rest.contains(':') {
        return Err("percent-encode special characters: / as %2F, ? as %3F and @ as %40".into());
    }
    let (login, addresses) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = addresses.split(',').map(host_and_port).unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![
        ("host", hosts.as_str()),
        ("port", &ports),
        ("user", user),
        ("password", password),
        ("dbname", database),
    ];
    for pair in query.split_terminator('&') {
        pairs.push(
            match pair.split_once('=').ok_or("write parameters as NAME=VALUE")? {
                // JDBC's spelling.
                ("ssl", "true") => ("sslmode", "require"),
                pair => pair,
            },
        );
    }
    let decode = |text| match percent_decode_str(text).decode_utf8() {
        Ok(text) if !text.contains('\0') => Ok(text.into_owned()),
        _ => Err("a part of it is not UTF-8 text. Write % as %25"),
    };
    pairs
        .into_iter()
        .map(|(name, value)| Ok((decode(name)?, decode(value)?)))
        .collect()
}

fn host_and_port(address: &str) -> (&str, &str) {
    let (host, port) = address
        .rsplit_once(':')
        .filter(|_| !address.ends_with(']'))
        .unwrap_or((address, ""));
    (host.trim_matches(['[', ']']), port)
}

fn keywords(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut pairs = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let pair = rest
            .split_once('=')
            .map(|(name, after)| (name.trim_ascii_end(), after.trim_ascii_start()));
        let Some((name, after)) = pair.filter(|(name, _)| !name.contains(char::is_whitespace)) else {
            return Err("write parameters as NAME=VALUE, and a value with spaces in single quotes".into());
        };
        // In `host= password=x`, the password would become the host, which errors show.
        if name != "password" && after.starts_with("password=") {
            return Err("the parameter before the password has no value".into());
        }
        let (value, after) = value(after)?;
        pairs.push((name.to_owned(), value));
        rest = after.trim_ascii_start();
    }
    Ok(pairs)
}

/// The value that `text` begins with, and what follows it.
fn value(text: &str) -> Result<(String, &str), String> {
    let is_quoted = text.starts_with('\'');
    let mut characters = text[usize::from(is_quoted)..].chars();
    let mut value = String::new();
    loop {
        match characters.next() {
            Some('\\') => value.extend(characters.next()),
            Some('\'') if is_quoted => break,
            Some(space) if space.is_ascii_whitespace() && !is_quoted => break,
            Some(other) => value.push(other),
            None if is_quoted => return Err("a single quote is not closed".into()),
            None => break,
        }
    }
    Ok((value, characters.as_str()))
}
