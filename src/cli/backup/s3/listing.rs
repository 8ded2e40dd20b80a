//! Lists the names below a prefix.

use std::collections::BTreeSet;
use std::io;

use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use quick_xml::escape::unescape;

use super::Object;

/// A listing with more pages is taken for endless. A page has up to 1,000 names.
const PAGES_MAX: usize = 1000;

impl Object {
    /// The names of the objects and prefixes right below this prefix.
    pub fn list(&self) -> io::Result<BTreeSet<String>> {
        let prefix = self.join("").key;
        let (mut names, mut page_token) = (BTreeSet::new(), None);
        for _ in 0..PAGES_MAX {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = self.client.request(|store| {
                let (prefix, options) = (prefix.clone(), options.clone());
                async move { store.list_paginated(Some(&prefix), options).await }
            })?;
            let objects = page.result.objects.iter().map(|object| &object.location);
            let keys = objects.chain(&page.result.common_prefixes);
            let below = keys.filter_map(|key| key.as_ref().strip_prefix(&prefix));
            names.extend(below.filter(|name| !name.is_empty()).map(String::from));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
        Err(io::Error::other(
            "too many objects are there: give the backups a prefix of their own",
        ))
    }
}

/// A page without the entries that object_store can't represent, such as `a//b`. It would refuse the whole page for one of them, so a stray
/// object could stop all backups. No backup has such a name.
pub fn readable(page: &str) -> String {
    without_odd(&without_odd(page, "Contents", "Key"), "CommonPrefixes", "Prefix")
}

fn without_odd(page: &str, entry: &str, field: &str) -> String {
    let [begin, end, name] = [format!("<{entry}>"), format!("</{entry}>"), format!("<{field}>")];
    let is_odd = |entry: &str| {
        let key = entry.split_once(&name).and_then(|(_, rest)| rest.split_once('<'));
        key.is_some_and(|(key, _)| !unescape(key).is_ok_and(|key| Path::parse(key).is_ok()))
    };
    let pieces = page
        .split_inclusive(&end)
        .map(|piece| match piece.split_once(&begin) {
            Some((before, entry)) if is_odd(entry) => before,
            _ => piece,
        });
    pieces.collect()
}
