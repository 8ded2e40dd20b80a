//! A scenario for P18: an open cluster gets its first password while a node is paused or cut off. Strangers connect to that node after the
//! `OK`, and keep trying until it has caught up. None of their requests may succeed.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Client, Sent, command};
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

/// Time for elections, and for a node to catch up.
const SETTLE: Duration = Duration::from_secs(4);
/// What each stranger sends first, and what it then repeats.
const STRANGERS: [[&[&str]; 2]; 3] = [
    [&["PING"], &["INCR", "guarded"]],
    [&["AUTH", "default", "guess"], &["GET", "guarded"]],
    [&["PING"], &["SLOWLOG", "GET"]],
];

impl Profile {
    pub fn draw_first_password(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::FirstPassword {
                pauses: seed.is_multiple_of(2),
            },
            ..Profile::draw_incidents(0, rng)
        }
    }
}

impl World<'_> {
    pub fn have_a_first_password(&mut self, pauses: bool) {
        self.wait_until_refilled(&[0, 1, 2]);
        let away = self.rng.random_range(0..3);
        let others = [(away + 1) % 3, (away + 2) % 3];
        self.serve_from_afar(away);
        let refused = Rc::new(Cell::new(0));
        let close = |world: &mut Self| {
            world.run_for(SETTLE);
            assert!(world.succeeds(others[0], &[&["CONFIG", "SET", "requirepass", "sesame"]]));
            world.start_strangers(away, &refused);
            world.run_for(Duration::from_millis(500));
        };
        if pauses {
            self.with_paused(away, close);
        } else {
            self.cut_off(away, &others);
            close(self);
            self.heal();
        }
        self.run_for(2 * SETTLE);
        assert_eq!(refused.get(), STRANGERS.len(), "the password doesn't arrive");
        // The checks at the end of a run don't log in.
        assert!(self.succeeds(
            away,
            &[&["AUTH", "sesame"], &["CONFIG", "SET", "requirepass", ""]]
        ));
    }

    /// A node whose pulses all time out is not cut off.
    fn serve_from_afar(&mut self, host: usize) {
        self.set_distance(host, 250);
        self.run_for(2 * SETTLE);
        assert!(
            self.succeeds(host, &[&["INCR", "guarded"]]),
            "a distant node refuses its clients"
        );
        self.set_distance(host, 1);
    }

    /// An open cluster serves `key` at the `rest` of the hosts while they are cut off from a quorum of the first coordinator.
    pub fn serve_without_users(&mut self, home: &[usize], rest: &[usize], key: &str) {
        for &host in home {
            self.cut_off(host, rest);
        }
        self.run_for(3 * SETTLE);
        assert!(
            self.succeeds(rest[0], &[&["INCR", key]]),
            "an open cluster refuses a healthy shard"
        );
        self.heal();
        self.run_for(SETTLE);
    }

    /// `refused` counts those that were told to log in.
    fn start_strangers(&mut self, host: usize, refused: &Rc<Cell<usize>>) {
        for (number, [first, request]) in STRANGERS.into_iter().enumerate() {
            let refused = Rc::clone(refused);
            self.sim.client(format!("stranger-{number}"), async move {
                let mut client = Client::new(client_address(host));
                let mut commands = vec![command(first), command(request)];
                loop {
                    if let Sent::Replied(replies) = client.send(&commands).await {
                        let Some(Frame::Error(why)) = replies.last() else {
                            panic!("a stranger is served after a password was acknowledged: {request:?}");
                        };
                        if why.starts_with("NOAUTH") {
                            refused.set(refused.get() + 1);
                            return Ok(());
                        }
                    }
                    commands = vec![command(request)];
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
    }
}
