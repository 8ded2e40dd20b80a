//! The page `/metrics`, for Prometheus. `docs/runbook.md` and the files in `deploy/` use its names.
//!
//! New names follow Prometheus's conventions: base units, and `_total` at the end of counters. A few released ones don't, such as the gauge
//! `quorate_commands`. They stay, because users have them in their alert rules and dashboards. Labels have few values: groups, nodes,
//! families of commands, kinds of errors.

mod clients;
mod feeds;
mod findings;
mod replicas;
mod resources;

use crate::shared::Shared;
use quorate_base::prometheus::Page;
use quorate_cluster::{Node, status};

/// Writes the page.
pub(crate) fn page(node: &Node, shared: &Shared) -> String {
    let (mut page, status) = (Page::default(), status::of_node(node));
    resources::write(&mut page, node, shared, &status);
    clients::write(&mut page, node, shared);
    replicas::write(&mut page, node, &status);
    findings::write(&mut page, node, &status);
    feeds::write(&mut page, node);
    page.into_text()
}
