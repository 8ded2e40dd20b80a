//! A node dies while it takes a backup, after it has closed the slots. It knows nothing of that when it starts again, so nobody opens
//! them: the shards have to do so by themselves.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::limits::CLOSED_MS_MAX;
use rand::RngExt;

use crate::client::{Client, command};
use crate::verify::ask;
use crate::world::{World, client_address};

/// How long writes may wait. Replicated time may run at half speed after clocks were set back, and leaders have to be elected.
const WRITABLE: Duration = Duration::from_millis(2 * CLOSED_MS_MAX + 10_000);
/// A write that waits for so long has met closed slots. Elections take less.
const HELD_UP: Duration = Duration::from_millis(CLOSED_MS_MAX * 4 / 5);
/// The node dies after at most so many round trips of a log entry.
const TRIPS: u64 = 6;
/// How many nodes may die until one has left slots closed.
const TRIES: u32 = 3;
/// With 32 keys, each shard has some.
const KEYS: u32 = 32;

impl World<'_> {
    /// To be called when all faults are repaired.
    pub fn have_a_backup_die(&mut self) {
        for _ in 0..TRIES {
            let host = self.rng.random_range(0..self.hosts.len());
            self.begin_backup(host);
            // A backup takes three log entries on each shard, and some reads before them.
            let trip = self.profile.latency_ms + self.profile.flush_ms + 2;
            let life = self.rng.random_range(trip..TRIPS * trip);
            self.run_for(Duration::from_millis(life));
            self.reboot(host);
            if self.write_everywhere(host) >= HELD_UP {
                return self.history.count("writes that waited for a dead backup");
            }
        }
    }

    /// Asks a node for a backup, once. Doesn't wait for it.
    fn begin_backup(&mut self, host: usize) {
        self.tell(&format!("node {} begins a backup", host + 1));
        let name = format!("backup-{}", self.sim.elapsed().as_millis());
        self.sim.client(name, async move {
            let begin = command(&["QUORATE", "BACKUP", "BEGIN"]);
            Client::new(client_address(host)).send(&[begin]).await;
            Ok(())
        });
    }

    /// Runs until a write to all shards has succeeded through this host. Returns how long that took.
    fn write_everywhere(&mut self, host: usize) -> Duration {
        let (start, done) = (self.sim.elapsed(), Rc::new(Cell::new(false)));
        let ending = Rc::clone(&done);
        let name = format!("writer-{}", start.as_millis());
        self.sim.client(name, async move {
            let keys: Vec<String> = (0..KEYS).map(|key| format!("b:{key}")).collect();
            let mut words = vec!["MSET"];
            words.extend(keys.iter().flat_map(|key| [key.as_str(), "1"]));
            ask(&mut Client::new(client_address(host)), &words).await;
            ending.set(true);
            Ok(())
        });
        while !done.get() {
            assert!(
                self.sim.elapsed() < start + WRITABLE,
                "slots stay closed {WRITABLE:?} after the node that took a backup has died"
            );
            self.step();
        }
        self.sim.elapsed().saturating_sub(start)
    }
}
