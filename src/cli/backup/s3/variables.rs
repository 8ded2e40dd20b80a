//! Reads environment variables. Errors never repeat a value, since it may be a secret.

use url::Url;

#[derive(Clone, Copy)]
pub struct Variables<'a>(pub &'a dyn Fn(&str) -> Option<String>);

/// Whether this can be the name of a bucket, a region or an error.
pub fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

impl Variables<'_> {
    /// An empty variable counts as unset. A secret that was made from a file often ends with a line break.
    pub fn get(self, name: &str) -> Option<String> {
        Some(self.0(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    pub fn first(self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Two variables that make sense only together.
    pub fn both(self, one: &str, other: &str) -> Result<Option<(String, String)>, String> {
        match (self.get(one), self.get(other)) {
            (Some(_), None) => Err(format!("{one} is set, but {other} is not. Set both")),
            (None, Some(_)) => Err(format!("{other} is set, but {one} is not. Set both")),
            (one, other) => Ok(one.zip(other)),
        }
    }

    /// The URL in the first of these variables that is set, without a login, a query or a slash at its end.
    pub fn endpoint(self, names: &[&str]) -> Result<Option<String>, String> {
        let Some((name, text)) = names.iter().find_map(|name| Some((name, self.get(name)?))) else {
            return Ok(None);
        };
        let url = Url::parse(&text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.map(|url| url.origin().ascii_serialization() + url.path().trim_end_matches('/'));
        // object_store panics at what hyper can't parse.
        let url = url.filter(|url| url.parse::<hyper::Uri>().is_ok());
        url.map(Some)
            .ok_or_else(|| format!("{name} must be a URL such as https://host:9000"))
    }
}
