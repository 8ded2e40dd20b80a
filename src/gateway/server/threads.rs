//! The threads of a node. Every line that they log names the node.

use std::cell::RefCell;
use std::io;

use tokio::runtime::{Builder, Runtime};
use tracing::Span;
use tracing::span::EnteredSpan;

use super::node::ServerOptions;
use quorate_base::NodeId;
use quorate_config::NodeSection;

/// Stack of each thread of a node's runtime, sized for scripts: Lua allows 200 nested calls through C functions such as `string.gsub`, of some
/// 10 KiB each, and `cjson` handles tables that are nested 1,000 deep. Only the part that is used takes memory.
pub(crate) const STACK_BYTES: usize = 16 << 20;

/// A single thread polls its sockets and timers after so many tasks at the latest. That also resumes the tasks that have yielded in order to
/// collect input, so tokio's 61 would cut the requests of a few dozen clients into several log entries and syncs.
const PASS_TASKS_MAX: u32 = 1000;

thread_local! {
    /// The node that a thread of a runtime works for.
    static SPEAKER: RefCell<Option<EnteredSpan>> = const { RefCell::new(None) };
}

/// The span that names a node in the log. It has the highest level, so that no filter by level hides it.
pub(crate) fn speaker(node: NodeId) -> Span {
    tracing::error_span!("node", id = node)
}

/// The runtime for all of the node's tasks.
pub(crate) fn runtime(options: &ServerOptions, speaker: &Span) -> io::Result<Runtime> {
    // The start reports a node that is missing in the config.
    let threads = options.config.node(options.node).map_or(1, NodeSection::threads);
    let mut builder = if threads > 1 {
        Builder::new_multi_thread()
    } else {
        let mut builder = Builder::new_current_thread();
        builder.event_interval(PASS_TASKS_MAX);
        builder
    };
    let speaker = speaker.clone();
    builder
        .worker_threads(threads)
        .thread_stack_size(STACK_BYTES)
        .thread_name(format!("quorate-node-{}", options.node))
        .on_thread_start(move || SPEAKER.set(Some(speaker.clone().entered())))
        .on_thread_stop(|| drop(SPEAKER.take()))
        .enable_all()
        .build()
}
