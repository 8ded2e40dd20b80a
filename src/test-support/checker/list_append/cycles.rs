//! Finds cycles in the graph of transactions, classifies each by the types of its edges, and reports the smallest ones.

use std::collections::VecDeque;

use super::graph::{Edge, Graph, Labels};
use super::orders::Orders;
use super::report::{Anomaly, Cycle, Kind, Violations};
use super::{Txn, explain};

/// For each level of [`LEVELS`], the number of edges that may be followed to find smaller cycles. The first search in a component always
/// finds a cycle. With a badly broken store, this limit may be exhausted: then the reported cycles aren't the smallest, and a G-single may
/// be reported as G2.
const EDGES_MAX: u64 = 30_000_000;

/// Subgraphs by their edge types, the worst anomalies first: (edge types, anomaly, whether real time is needed). A cycle gets the anomaly
/// of the first subgraph that contains it. Only the last one has connection order.
const LEVELS: [(Labels, Cycle, bool); 7] = {
    let g1c = Labels::WW.or(Labels::WR);
    let g2 = g1c.or(Labels::RW);
    [
        (Labels::WW, Cycle::G0, false),
        (g1c, Cycle::G1c, false),
        (g2, Cycle::G2, false),
        (Labels::WW.or(Labels::RT), Cycle::G0, true),
        (g1c.or(Labels::RT), Cycle::G1c, true),
        (g2.or(Labels::RT), Cycle::G2, true),
        (g2.or(Labels::RT).or(Labels::CO), Cycle::G2, true),
    ]
};

/// One step of a cycle: `from` comes before `to`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) why: Edge,
}

/// For each strongly connected component, reports a smallest cycle of its worst anomaly. Reports lesser anomalies as well if their cycles
/// are smaller: a stale read with two transactions explains more than a G2 with thirty that follows from it.
pub(super) fn find(history: &[Txn], orders: &Orders, graph: &Graph, violations: &mut Violations) {
    let everything = LEVELS[LEVELS.len() - 1].0.or(Labels::THROUGH);
    let nodes = 0..u32::try_from(graph.nodes()).expect("nodes are numbered with 32 bits");
    let components = graph.components(&Vec::from_iter(nodes), everything);
    if components.is_empty() {
        return;
    }
    let mut walker = Walker::new(graph);
    for component in components {
        let mut shortest = usize::MAX;
        let mut edges = component.iter().flat_map(|node| graph.edges(*node));
        let has_pipelines = edges.any(|edge| edge.label == Labels::CO);
        for (level, (labels, cycle, real_time)) in LEVELS.into_iter().enumerate() {
            if labels.has(Labels::CO) && !has_pipelines {
                continue;
            }
            let labels = labels.or(Labels::THROUGH);
            let parts = graph.components(&component, labels);
            let mut found = Vec::new();
            for part in &parts {
                let path = walker.search(part, labels, level, cycle == Cycle::G2);
                let steps = steps(&path, history.len());
                let cycle = if count_rw(&path) == 1 {
                    Cycle::GSingle
                } else {
                    cycle
                };
                if steps.len() < shortest {
                    found.push((steps, cycle));
                }
            }
            for (steps, cycle) in found {
                shortest = shortest.min(steps.len());
                let kind = kind(orders, &steps, cycle, real_time);
                violations.push(|| anomaly(history, orders, &steps, kind), kind);
            }
        }
    }
}

/// The kind of a cycle. A stale read whose missing element nobody else has read either is a lost append.
fn kind(orders: &Orders, steps: &[Step], cycle: Cycle, real_time: bool) -> Kind {
    if steps.iter().any(|step| step.why.label == Labels::CO) {
        return Kind::Overtaking;
    }
    let mut labels = steps.iter().map(|step| step.why.label);
    let is_lost = |step: &Step| {
        step.why.label == Labels::RW
            && step.why.position as usize == orders.keys[step.why.key as usize].order.len()
    };
    if steps.len() == 2 && labels.any(|label| label == Labels::RT) && steps.iter().any(is_lost) {
        return Kind::LostAppend;
    }
    Kind::Cycle { cycle, real_time }
}

fn anomaly(history: &[Txn], orders: &Orders, steps: &[Step], kind: Kind) -> Anomaly {
    Anomaly {
        kind,
        txns: steps.iter().map(|step| step.from).collect(),
        steps: explain::cycle(history, orders, steps),
    }
}

/// Converts a cycle in the graph to steps between transactions, without the auxiliary nodes. `txns` is the number of transactions.
fn steps(path: &[(u32, Edge)], txns: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    let first_txn = path
        .iter()
        .position(|(node, _)| (*node as usize) < txns)
        .expect("auxiliary nodes alone have no cycle");
    let around = path[first_txn..].iter().chain(&path[..first_txn]);
    let mut open: Option<(usize, Edge)> = None;
    for (node, edge) in around {
        let (from, why) = open.take().unwrap_or((*node as usize, *edge));
        let to = edge.to as usize;
        if to < txns {
            steps.push(Step { from, to, why });
        } else {
            open = Some((from, why));
        }
    }
    steps
}

fn count_rw(path: &[(u32, Edge)]) -> usize {
    path.iter().filter(|(_, edge)| edge.label == Labels::RW).count()
}

/// The distance of a node that hasn't been reached; also "no limit" for the length of a path.
const FAR: u32 = u32::MAX;

/// Breadth-first searches for cycles within one component. Edges from auxiliary nodes have length 0, so the length of a cycle is its number
/// of transactions.
struct Walker<'g> {
    graph: &'g Graph,
    /// For each node, whether it is in `confined_to`.
    is_inside: Vec<bool>,
    /// The nodes of the current component.
    confined_to: Vec<u32>,
    distance: Vec<u32>,
    /// For each reached node, the node before it and the edge from there.
    parent: Vec<(u32, Edge)>,
    reached: Vec<u32>,
    /// What is left of [`EDGES_MAX`], for each level.
    edges_left: [u64; LEVELS.len()],
    level: usize,
}

/// Nodes, each with the edge to the next one.
type Path = Vec<(u32, Edge)>;

impl<'g> Walker<'g> {
    fn new(graph: &'g Graph) -> Walker<'g> {
        let nowhere = Edge {
            to: 0,
            label: Labels::THROUGH,
            key: 0,
            position: 0,
        };
        Walker {
            graph,
            is_inside: vec![false; graph.nodes()],
            confined_to: Vec::new(),
            distance: vec![FAR; graph.nodes()],
            parent: vec![(0, nowhere); graph.nodes()],
            reached: Vec::new(),
            edges_left: [EDGES_MAX; LEVELS.len()],
            level: 0,
        }
    }

    /// Returns a small cycle in the component `part`. With `may_have_rw`, prefers one with a single rw edge.
    fn search(&mut self, part: &[u32], labels: Labels, level: usize, may_have_rw: bool) -> Path {
        self.level = level;
        self.confine(part);
        let path = self.smallest(part, labels);
        if !may_have_rw || count_rw(&path) == 1 {
            return path;
        }
        self.smallest_with_one_rw(&path, part, labels).unwrap_or(path)
    }

    /// Limits the following searches to the nodes in `part`.
    fn confine(&mut self, part: &[u32]) {
        for node in self.confined_to.drain(..) {
            self.is_inside[node as usize] = false;
        }
        for node in part {
            self.is_inside[*node as usize] = true;
        }
        self.confined_to.extend_from_slice(part);
    }

    /// Searches for the smallest cycle: first through an arbitrary node, then through each node of the cycle found, then through all nodes.
    /// Stops when [`EDGES_MAX`] is reached.
    fn smallest(&mut self, part: &[u32], labels: Labels) -> Path {
        let (mut length, mut best) = self
            .path(part[0], part[0], labels, FAR)
            .expect("every node of a strongly connected component is on a cycle");
        let mut at = 0;
        while at < best.len() && self.may_go_on(length) {
            let node = best[at].0;
            at += 1;
            if let Some(better) = self.path(node, node, labels, length) {
                (length, best) = better;
                at = 0;
            }
        }
        for node in part {
            if !self.may_go_on(length) {
                break;
            }
            if let Some(better) = self.path(*node, *node, labels, length) {
                (length, best) = better;
            }
        }
        best
    }

    /// True if a cycle shorter than `length` is possible (every cycle has at least 2 transactions) and edges may still be followed.
    fn may_go_on(&self, length: u32) -> bool {
        length > 2 && self.edges_left[self.level] > 0
    }

    /// Searches for the smallest cycle with exactly one rw edge, until [`EDGES_MAX`] is reached. Starts with the nodes of `cycle`, which
    /// has several rw edges.
    fn smallest_with_one_rw(&mut self, cycle: &[(u32, Edge)], part: &[u32], labels: Labels) -> Option<Path> {
        let graph = self.graph;
        let mut best: Option<(u32, Path)> = None;
        for node in cycle.iter().map(|(node, _)| node).chain(part) {
            for edge in graph.edges(*node) {
                let shorter_than = best.as_ref().map_or(FAR, |(length, _)| *length);
                if !self.may_go_on(shorter_than.saturating_add(1)) {
                    return best.map(|(_, path)| path);
                }
                if edge.label != Labels::RW || !self.is_inside[edge.to as usize] {
                    continue;
                }
                let back = self.path(edge.to, *node, labels.without(Labels::RW), shorter_than);
                if let Some((length, mut path)) = back {
                    path.insert(0, (*node, *edge));
                    best = Some((length, path));
                }
            }
        }
        best.map(|(_, path)| path)
    }

    /// Returns a shortest path of at least one edge with its length, if the length is less than `shorter_than`.
    fn path(&mut self, from: u32, to: u32, labels: Labels, shorter_than: u32) -> Option<(u32, Path)> {
        let (mut arrival, mut queue) = (None, VecDeque::from([(from, 0)]));
        let mut best = shorter_than;
        self.distance[from as usize] = 0;
        self.reached.push(from);
        while let Some((node, distance)) = queue.pop_front() {
            if distance >= best {
                break;
            }
            if distance > self.distance[node as usize] {
                continue;
            }
            let edges = self.graph.edges(node);
            let edges_left = &mut self.edges_left[self.level];
            *edges_left = edges_left.saturating_sub(edges.len() as u64);
            for edge in edges {
                let is_free = edge.label == Labels::THROUGH;
                let length = distance + u32::from(!is_free);
                let next = edge.to as usize;
                if !labels.has(edge.label) || !self.is_inside[next] || length >= best {
                    continue;
                }
                if edge.to == to {
                    best = length;
                    arrival = Some((node, *edge));
                } else if length < self.distance[next] {
                    self.distance[next] = length;
                    self.parent[next] = (node, *edge);
                    self.reached.push(edge.to);
                    if is_free {
                        queue.push_front((edge.to, length));
                    } else {
                        queue.push_back((edge.to, length));
                    }
                }
            }
        }
        let path = arrival.map(|last| (best, self.trace(from, last)));
        for node in self.reached.drain(..) {
            self.distance[node as usize] = FAR;
        }
        path
    }

    /// The path from `from` that ends with the edge `last`.
    fn trace(&self, from: u32, last: (u32, Edge)) -> Path {
        let mut path = vec![last];
        let mut node = last.0;
        while node != from {
            let step = self.parent[node as usize];
            path.push(step);
            node = step.0;
        }
        path.reverse();
        path
    }
}
