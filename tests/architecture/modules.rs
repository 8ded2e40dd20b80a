//! The order of the modules within a layer.

use crate::architecture::rust_tokens::{paths, tokens};
use crate::architecture::{Finding, Source, look_up, module};

/// The modules of a layer: its folders, and the files beside them, or the parts of a folder. A module may import only those before it in its list. Layers that are
/// not listed have no order.
pub(crate) const MODULES: &[(&str, &[&str])] = &[
    (
        "cluster",
        &[
            "settings",
            "health",
            "findings",
            "rpc",
            "data_plane/sketch",
            "data_plane/disputes",
            "data_plane/memory",
            "data_plane/pubsub",
            "data_plane/blocking",
            "data_plane/tracking",
            "data_plane/scripts",
            "data_plane/profiles",
            "data_plane/jobs",
            "data_plane/recent",
            "data_plane/spare",
            "data_plane/remote",
            "data_plane/time",
            "data_plane/commit",
            "data_plane/executor",
            "data_plane/numbered",
            "control_plane/activity",
            "control_plane/backups",
            "control_plane/membership",
            "control_plane/sentinel",
            "control_plane/monitors",
            "control_plane/archive",
            "control_plane/cluster_version",
            "control_plane/placement",
            "control_plane/local_replicas",
            "control_plane/metadata",
            "control_plane/chores",
            "control_plane/feeds",
            "node",
            "control_plane/map",
            "control_plane/status",
            "control_plane/event_recorder",
            "control_plane/start",
            "fuzzing",
        ],
    ),
    (
        "gateway",
        &[
            "catalogue",
            "access",
            "observe",
            "connections",
            "shared",
            "burst",
            "commands",
            "session",
            "memcached",
            "server",
            "fuzzing",
        ],
    ),
];

/// Finds imports from a later module of the source's layer. Imports through the layer's own re-exports are found, too, since they would
/// hide the module that they lead to.
pub(crate) fn imports(source: &Source, layers: &[(&str, &[&str])]) -> Vec<Finding> {
    let file = module(&source.path);
    // The layer's own `lib.rs` may re-export from all modules.
    let [layer, ref within @ ..] = file[..] else {
        return Vec::new();
    };
    let Some(order) = look_up(layers, layer) else {
        return Vec::new();
    };
    let finding = |line, what| Finding {
        path: source.path.clone(),
        line,
        rule: "modules",
        what,
    };
    let place = |path: &[&str]| {
        let is_in = |module: &&str| path.starts_with(&module.split('/').collect::<Vec<_>>());
        order.iter().position(is_in)
    };
    let Some(here) = place(within) else {
        let from = within.join("/");
        // The file of a folder with parts only lists them.
        if from.is_empty() || order.iter().any(|module| module.starts_with(&format!("{from}/"))) {
            return Vec::new();
        }
        let from = within[0];
        let what =
            format!("`{from}` is no module of `{layer}`: add it to MODULES, or move the file into one");
        return vec![finding(1, what)];
    };
    let mut found = Vec::new();
    for path in paths(&tokens(&source.text), &file) {
        let inside = path.inside_crate().unwrap_or_default();
        if inside.first() != Some(&layer) {
            continue;
        }
        match place(&inside[1..]) {
            Some(there) if there <= here => {}
            Some(there) => {
                let (from, to) = (order[here], order[there]);
                let what = format!(
                    "`{layer}::{from}` may not name `{layer}::{to}` (`{}`): move the code up, or hand the data down as an argument",
                    path.text()
                );
                found.push(finding(path.line, what));
            }
            None => {
                let what = format!(
                    "`{}` names no module of `{layer}`: write the path through the module, not through a re-export or glob",
                    path.text()
                );
                found.push(finding(path.line, what));
            }
        }
    }
    found
}

/// Finds `impl Node` and `impl Trait for Node` in `cluster`, outside of its module `node`.
pub(crate) fn node_methods(source: &Source) -> Vec<Finding> {
    let file = module(&source.path);
    if !file.starts_with(&["cluster"]) || file.starts_with(&["cluster", "node"]) {
        return Vec::new();
    }
    let tokens = tokens(&source.text);
    let mut found = Vec::new();
    for head in tokens.split(|token| matches!(token.text, "{" | "}" | ";")) {
        let has = |word| head.iter().any(|token| token.text == word);
        if let Some(last) = head
            .last()
            .filter(|last| last.text == "Node" && has("impl") && !has("fn"))
        {
            found.push(Finding {
                path: source.path.clone(),
                line: last.line,
                rule: "modules",
                what: "`impl Node` outside cluster/node: give the methods to a component".into(),
            });
        }
    }
    found
}
