//! `INFO`: Redis's sections and fields with this node's values, and the section `# Quorate`. Fields without a meaning here are left out,
//! or are 0 if tools need them.

mod commands;
mod memory;
pub(crate) mod replication;
mod server;

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use futures::future::OptionFuture;

use super::server::ServerCall;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::{Node, Size, Topology, map, status};
use quorate_machine::feed::Description;

type Line = (String, String);

/// The data for the sections.
struct Source<'a> {
    node: &'a Node,
    shared: &'a Shared,
    /// The database that the client has selected.
    database: u16,
    /// Of each database, by number; `None` if nobody has asked.
    sizes: Option<BTreeMap<u16, Size>>,
    /// The replication stream, if there is one and somebody has asked.
    stream: Option<Description>,
    /// For a client in cluster mode.
    topology: Option<&'a Topology>,
    /// For a client behind a proxy, the address of that.
    proxy: Option<&'a str>,
}

/// A section. `is_default` sections are shown by `INFO` without arguments.
struct Section {
    name: &'static str,
    is_default: bool,
    lines: fn(&Source<'_>) -> Vec<Line>,
}

const fn section(name: &'static str, is_default: bool, lines: fn(&Source<'_>) -> Vec<Line>) -> Section {
    Section {
        name,
        is_default,
        lines,
    }
}

/// In Redis's order.
const SECTIONS: &[Section] = &[
    section("Server", true, server::server),
    section("Clients", true, server::clients),
    section("Memory", true, memory::memory),
    section("Persistence", true, server::persistence),
    section("Stats", true, server::stats),
    section("Replication", true, replication::replication),
    section("CPU", true, server::cpu),
    section("Modules", true, |_| {
        let (name, version) = super::unsupported::JSON_MODULE;
        let facts = format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]");
        vec![line("module", facts)]
    }),
    section("Commandstats", false, commands::commandstats),
    section("Errorstats", true, commands::errorstats),
    section("Latencystats", false, commands::latencystats),
    section("Cluster", true, |source| {
        vec![line("cluster_enabled", u8::from(source.topology.is_some()))]
    }),
    section("Keyspace", true, server::keyspace),
    section("Quorate", true, server::quorate),
];

#[expect(
    clippy::needless_pass_by_value,
    reason = "a table of values reads better without &"
)]
fn line(name: &str, value: impl ToString) -> Line {
    (name.to_owned(), value.to_string())
}

impl Section {
    fn is_wanted(&self, wanted: &[Bytes]) -> bool {
        let fits = |word: &Bytes| match word.to_ascii_lowercase().as_slice() {
            b"everything" => true,
            b"all" => self.name != "Modules",
            b"default" => self.is_default,
            name => self.name.as_bytes().eq_ignore_ascii_case(name),
        };
        if wanted.is_empty() {
            self.is_default
        } else {
            wanted.iter().any(fits)
        }
    }
}

/// `INFO [section …]`.
pub(crate) async fn info(call: ServerCall<'_>) -> Reply {
    let (node, wanted) = (call.node, call.args);
    let topology = call.in_cluster_mode.then(|| map::topology(node));
    let sections = SECTIONS.iter().filter(|section| section.is_wanted(wanted));
    let sections: Vec<&Section> = sections.collect();
    let has = |name| sections.iter().any(|section| section.name == name);
    let sizes = OptionFuture::from(has("Keyspace").then(|| status::sizes(node)));
    let shows_stream = has("Replication") && topology.is_none();
    let stream = OptionFuture::from(shows_stream.then(|| Box::pin(replication::stream(node))));
    let (sizes, stream) = tokio::join!(sizes, stream);
    let source = Source {
        node,
        shared: call.shared,
        database: call.database,
        sizes,
        stream: stream.flatten(),
        topology: topology.as_ref(),
        proxy: call.proxy,
    };
    let mut text = String::new();
    for section in sections {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        // Writing to a string does not fail.
        let _ = write!(text, "{gap}# {}\r\n", section.name);
        for (name, value) in (section.lines)(&source) {
            let _ = write!(text, "{name}:{value}\r\n");
        }
    }
    Reply::Verbatim(text.into())
}
