//! Runs commands on Quorate's state machine without a cluster, with a clock that the test sets.

use bytes::{Bytes, BytesMut};
use quorate::base::Reply as Ours;
use quorate::machine::commands;
use quorate::machine::keyspace::Keyspace;
use quorate::machine::overlay::Overlay;
use quorate::resp::{Protocol, encode};

use test_support::resp::{Reply, read_reply};

pub struct Machine {
    pub keyspace: Keyspace,
    version: u64,
    pub protocol: Protocol,
    /// Whether writes are buffered first and then applied, as in a prepare.
    pub buffered: bool,
    /// Milliseconds since the epoch.
    pub now: u64,
}

impl Machine {
    pub fn new(protocol: Protocol, buffered: bool, now: u64) -> Machine {
        Machine {
            keyspace: Keyspace::default(),
            version: 0,
            protocol,
            buffered,
            now,
        }
    }

    /// Removes expired keys, as a log entry does. Before that, they only count as missing.
    pub fn sweep(&mut self) {
        let expired: Vec<Bytes> = self.keyspace.expiring(self.now).map(|(_, key)| key).collect();
        for key in expired {
            self.keyspace.set(&key, None);
        }
    }

    pub fn call(&mut self, args: &[Vec<u8>]) -> Reply {
        if args[0] == b"FLUSHALL" {
            self.keyspace = Keyspace::default();
        }
        let args: Vec<Bytes> = args.iter().cloned().map(Bytes::from).collect();
        let reply = self.run(&args);
        let mut out = BytesMut::new();
        encode(&reply, self.protocol, &mut out).expect("a reply encodes");
        read_reply(&mut &out[..]).expect("what is encoded can be read")
    }

    fn run(&mut self, args: &[Bytes]) -> Ours {
        let spec = commands::find(&args[0]).expect("the generator knows the table");
        let checked = commands::check_arity(spec, &args[1..]);
        let command = match checked.and_then(|()| commands::parse(spec, &args[1..])) {
            Ok(command) => command,
            Err(reply) => return reply,
        };
        self.version += 1;
        let seed = self.version.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if !self.buffered {
            let mut view = Overlay::direct(&mut self.keyspace, self.version, self.now, seed);
            return command.run(&mut view);
        }
        let mut view = Overlay::new(&self.keyspace, self.now, seed);
        let reply = command.run(&mut view);
        let again = command.run(&mut Overlay::new(&self.keyspace, self.now, seed));
        assert!(
            reply == again || reply.is_error(),
            "running the command twice gave different replies"
        );
        view.writes.apply(&mut self.keyspace, self.version);
        reply
    }
}
