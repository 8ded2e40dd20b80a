//! The graph of dependencies between transactions, and its strongly connected components.

use petgraph::algo::kosaraju_scc;
use petgraph::graph::DiGraph;

/// A set of edge types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Labels(u8);

impl Labels {
    pub(super) const WW: Labels = Labels(1);
    pub(super) const WR: Labels = Labels(2);
    pub(super) const RW: Labels = Labels(4);
    /// Real time.
    pub(super) const RT: Labels = Labels(8);
    /// An edge from an auxiliary node. It continues the edge by which the node was reached, and belongs to every subgraph.
    pub(super) const THROUGH: Labels = Labels(16);
    /// Connection order.
    pub(super) const CO: Labels = Labels(32);

    pub(super) const fn or(self, other: Labels) -> Labels {
        Labels(self.0 | other.0)
    }

    pub(super) const fn without(self, other: Labels) -> Labels {
        Labels(self.0 & !other.0)
    }

    /// True if the sets have a label in common.
    pub(super) const fn has(self, other: Labels) -> bool {
        self.0 & other.0 != 0
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Edge {
    pub(super) to: u32,
    pub(super) label: Labels,
    /// For ww, wr and rw edges: the number of the key that they come from.
    pub(super) key: u32,
    /// For ww, wr and rw edges: a position in the key's order. ww: of the second element; wr: of the last element that was read; rw: of the
    /// first element that wasn't read.
    pub(super) position: u32,
}

/// Node, key and position numbers fit into 32 bits, since a history has fewer than 2^31 operations.
fn small(number: usize) -> u32 {
    u32::try_from(number).expect("a history has fewer than 2^31 operations")
}

/// For each node, the edges that start from it.
#[derive(Debug)]
pub(super) struct Graph(Vec<Vec<Edge>>);

impl Graph {
    pub(super) fn new(nodes: usize) -> Graph {
        Graph(vec![Vec::new(); nodes])
    }

    pub(super) fn add_node(&mut self) -> usize {
        self.0.push(Vec::new());
        self.0.len() - 1
    }

    pub(super) fn add(&mut self, from: usize, to: usize, label: Labels, (key, position): (usize, usize)) {
        self.0[from].push(Edge {
            to: small(to),
            label,
            key: small(key),
            position: small(position),
        });
    }

    pub(super) fn nodes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn edges(&self, node: u32) -> &[Edge] {
        &self.0[node as usize]
    }

    /// The strongly connected components with more than one node, among these sorted `nodes` and by edges with one of `labels`. Each is
    /// sorted by node.
    pub(super) fn components(&self, nodes: &[u32], labels: Labels) -> Vec<Vec<u32>> {
        let edges = nodes.iter().enumerate().flat_map(|(from, &node)| {
            let used = self.edges(node).iter().filter(move |edge| labels.has(edge.label));
            used.filter_map(move |edge| Some((small(from), small(nodes.binary_search(&edge.to).ok()?))))
        });
        // Unlike petgraph's version of Tarjan's algorithm, this one doesn't recurse, and a component can have a million nodes.
        let all = kosaraju_scc(&DiGraph::<(), ()>::from_edges(edges));
        let cyclic = all.into_iter().filter(|component| component.len() > 1);
        let mut found: Vec<Vec<u32>> = cyclic
            .map(|component| component.iter().map(|at| nodes[at.index()]).collect())
            .collect();
        for component in &mut found {
            component.sort_unstable();
        }
        found.sort_unstable();
        found
    }
}
