//! `quorate leaders`: lists each group's leader, and why it is there.

use serde_json::Value;

use super::{FAILED, ListOptions, list};
use crate::cli::out::Exit;
use crate::cli::reply::cell;
use crate::cli::table::Table;

const COLUMNS: [&str; 4] = ["group", "leader", "zone", "why"];

pub fn run(options: &ListOptions) -> Exit {
    list(options, &["QUORATE", "LEADERS"], show)
}

fn show(rows: &Value) -> (String, u8) {
    let (mut table, mut code) = (Table::new(&COLUMNS, &[1]), 0);
    for row in rows.as_array().into_iter().flatten() {
        table.row(COLUMNS.map(|name| cell(&row[name])).to_vec());
        if row["leader"].is_null() {
            code = FAILED;
        }
    }
    (table.to_string(), code)
}
