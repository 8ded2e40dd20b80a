//! How many threads serve a node's clients and groups.

use super::NodeSection;

/// Largest number that can be configured.
pub(crate) const THREADS_MAX: usize = 64;

impl NodeSection {
    /// Number of threads that serve clients and groups.
    #[must_use]
    pub fn threads(&self) -> usize {
        match self.threads {
            0 => threads_for(std::thread::available_parallelism().map_or(1, usize::from)),
            given => given,
        }
    }
}

/// Default for a machine with this many processors: a quarter of them, at least one. A second thread makes
/// every request cost a fifth more (`docs/performance.md`), and the other processors are needed for disk I/O,
/// snapshots, the system and other programs.
fn threads_for(processors: usize) -> usize {
    (processors / 4).clamp(1, THREADS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn a_node_uses_a_quarter_of_the_processors() {
        let threads = [1, 2, 7, 8, 16, 1000].map(threads_for);
        assert_eq!(threads, [1, 1, 1, 2, 4, 64]);
    }

    #[test]
    fn the_configured_number_takes_precedence() {
        let mut config = Config::dev(1, 1, 7001, "./quorate-data".into()).expect("valid");
        config.nodes[0].threads = 3;
        assert_eq!(config.nodes[0].threads(), 3);
    }
}
