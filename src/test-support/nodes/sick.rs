//! Faults that leave a node running: a hung disk, and a CPU quota.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use super::Nodes;

impl Nodes {
    fn hang_file(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("hang-{node}"))
    }

    /// Makes [`Nodes::hang_disk`] work from the node's next start on. Needs Linux and `cc`.
    pub fn prepare_hang(&mut self, node: u64) {
        let [source, library] = ["hung_disk.c", "hung_disk.so"].map(|name| self.dir.path().join(name));
        if !library.exists() {
            fs::write(&source, include_str!("hung_disk.c")).expect("a file can be written");
            let built = Command::new("cc")
                .args(["-shared", "-fPIC", "-o"])
                .args([&library, &source])
                .status();
            assert!(
                built.expect("cc can be run").success(),
                "hung_disk.c does not compile"
            );
        }
        let env = [("LD_PRELOAD", library), ("HANG_WHILE", self.hang_file(node))];
        let env = env.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        self.launches.entry(node).or_default().env.extend(env);
    }

    /// No sync of the node ends until [`Nodes::free_disk`].
    pub fn hang_disk(&self, node: u64) {
        fs::write(self.hang_file(node), "").expect("a file can be written");
    }

    pub fn free_disk(&self, node: u64) {
        fs::remove_file(self.hang_file(node)).expect("the disk hangs");
    }

    /// One period of a CPU quota: the node is paused for 200 ms, and runs for 100 ms.
    pub fn throttle(&mut self, node: u64) {
        for (signal, ms) in [("STOP", 200), ("CONT", 100)] {
            self.signal(node, signal);
            thread::sleep(Duration::from_millis(ms));
        }
    }
}
