//! Transactions that append to lists and read them, in each form that a client can give them. The order of the elements shows the checker
//! in which order they were executed.

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Sent, Verdict, command, text, verdict};
use crate::shape::Lists;
use crate::workload::{Ended, Worker};
use test_support::checker::list_append::{Op, Outcome, Txn};

/// A transaction of appends and reads as one script; an empty argument stands for a read. If the first argument is
/// `names`, the keys follow as arguments instead of in `KEYS`, so the server learns of them only while the script runs.
const SCRIPT: &str = "
    local keys, first = KEYS, 1
    if ARGV[1] == 'names' then
        keys, first = {}, 2 + ARGV[2]
        for i = 1, ARGV[2] do keys[i] = ARGV[2 + i] end
        first = first + 1
    end
    local out = {}
    for i, key in ipairs(keys) do
        local element = ARGV[first + i - 1]
        out[i] = element == '' and redis.call('get', key) or element ~= '' and redis.call('append', key, element)
    end
    return out";

impl Worker {
    /// The list that is in use at this place.
    fn list_at(&self, place: u64) -> u64 {
        self.history.lists.first(self.history.txns.borrow().len()) + place
    }

    pub fn some_op(&mut self, appends: bool) -> Op {
        let Lists { count, teams, .. } = self.history.lists;
        let place = self.rng.random_range(0..count / teams) * teams + self.id % teams;
        let key = self.list_at(place);
        if appends {
            let element = self.fresh();
            return Op::Append { key, element };
        }
        Op::Read { key, list: None }
    }

    /// `appends`: their share of the operations.
    pub fn some_ops(&mut self, appends: f64) -> Vec<Op> {
        let count = self.rng.random_range(1..=self.behaviour.width);
        let op = |_| {
            let appends = self.rng.random_bool(appends);
            self.some_op(appends)
        };
        (0..count).map(op).collect()
    }

    /// Reads of many lists, often of one shard only.
    fn some_reads(&mut self) -> Vec<Op> {
        let lists = self.history.lists;
        let among = if lists.together > 0 && self.rng.random_bool(lists.local_reads) {
            lists.together
        } else {
            lists.count
        };
        let count = self.rng.random_range(1..=2 * among).min(among);
        let (first, from) = (self.list_at(0), self.rng.random_range(0..among));
        let keys = (from..from + count).map(|place| first + place % among);
        keys.map(|key| Op::Read { key, list: None }).collect()
    }

    pub fn commands(&self, ops: &[Op]) -> Vec<Frame> {
        let name = |key: &u64| self.history.lists.name(*key);
        let of = |op: &Op| match op {
            Op::Append { key, element } => command(&["APPEND", &name(key), &format!("{element},")]),
            Op::Read { key, .. } => command(&["GET", &name(key)]),
        };
        ops.iter().map(of).collect()
    }

    /// A command with the keys of the operations as its arguments.
    fn on_keys(&self, name: &str, ops: &[Op]) -> Frame {
        let key = |(Op::Append { key, .. } | Op::Read { key, .. }): &Op| self.history.lists.name(*key);
        let words: Vec<String> = std::iter::once(name.into()).chain(ops.iter().map(key)).collect();
        command(&words.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Appends to lists and reads them, in one transaction that may span shards. `scripts`: the share of those that are scripts.
    pub async fn append_and_read(&mut self, scripts: f64) {
        let ops = self.some_ops(0.5);
        self.transact(ops, scripts).await;
    }

    pub async fn append_to_several(&mut self) {
        let ops = self.some_ops(1.0);
        self.transact(ops, self.behaviour.scripts).await;
    }

    pub async fn append_to_one(&mut self) {
        let (ops, invoked) = (vec![self.some_op(true)], self.history.now());
        let ended = self.call(self.commands(&ops).remove(0)).await;
        self.note(invoked, ops, ended);
    }

    pub async fn read_several(&mut self) {
        let (ops, invoked) = (self.some_reads(), self.history.now());
        match self.rng.random_range(0..3) {
            0 => self.transact(ops, self.behaviour.scripts).await,
            1 => drop(self.send_as_pipeline(ops).await),
            _ => {
                let ended = self.call(self.on_keys("MGET", &ops)).await;
                self.note(invoked, ops, ended);
            }
        }
        self.history.count("reads of several lists");
    }

    /// If `EXEC` succeeds, the reads after `WATCH` are part of its transaction, also if that only reads.
    pub async fn watch_and_transact(&mut self) {
        let (watched, ops, invoked) = (self.some_ops(0.0), self.some_ops(0.5), self.history.now());
        let look = [vec![self.on_keys("WATCH", &watched)], self.commands(&watched)].concat();
        let Sent::Replied(seen) = self.send(&look).await else {
            return;
        };
        if !seen
            .iter()
            .all(|reply| matches!(verdict(reply), Verdict::Done(_)))
        {
            return self.switch_node();
        }
        let ended = match self.exec(self.commands(&ops)).await {
            Ended::Committed(replies) => {
                self.history.count("watched transactions");
                Ended::Committed([&seen[1..], &replies].concat())
            }
            ended => ended,
        };
        self.note(invoked, [watched, ops].concat(), ended);
    }

    /// Sends several transactions at once, with messages between some.
    pub async fn pipeline_transactions(&mut self) {
        let (mut commands, mut transactions) = (Vec::new(), Vec::new());
        for _ in 0..self.rng.random_range(2..=6) {
            let ops = self.some_ops(0.7);
            commands.extend(self.in_multi(self.commands(&ops)));
            transactions.push((ops, commands.len() - 1));
            if self.rng.random_bool(0.2) {
                commands.push(command(&["PUBLISH", "between", "1"]));
            }
        }
        let (invoked, mut follows) = (self.history.now(), None);
        let sent = self.send(&commands).await;
        for (ops, exec_at) in transactions {
            let ended = self.outcome_of_exec(&sent, exec_at);
            let is_committed = matches!(ended, Ended::Committed(_));
            let number = self.history.txns.borrow().len();
            self.note(invoked, ops, ended);
            self.history.txns.borrow_mut()[number].follows = follows;
            follows = is_committed.then_some(number);
        }
        self.history.count("pipelines of transactions");
    }

    async fn transact(&mut self, ops: Vec<Op>, scripts: f64) {
        let (as_script, named) = (self.rng.random_bool(scripts), self.rng.random_bool(0.5));
        let invoked = self.history.now();
        let ended = if as_script {
            self.exec_script(&ops, named).await
        } else {
            self.exec(self.commands(&ops)).await
        };
        self.note(invoked, ops, ended);
    }

    /// Sends one command, which replies an array unless it is an `APPEND`.
    async fn call(&mut self, command: Frame) -> Ended {
        match self.send(&[command]).await {
            Sent::Never => Ended::Aborted,
            Sent::Lost => Ended::Unknown(None),
            Sent::Replied(replies) => match verdict(&replies[0]) {
                Verdict::Done(Frame::Array(replies)) => Ended::Committed(replies),
                Verdict::Done(length @ Frame::Integer(_)) => Ended::Committed(vec![length]),
                Verdict::Refused => Ended::Aborted,
                Verdict::Unknown(id) => Ended::Unknown(Some(id)),
                Verdict::Done(other) => panic!("a command on lists answered {other:?}"),
            },
        }
    }

    /// Adds a transaction to the history.
    pub fn note(&self, invoked: u64, mut ops: Vec<Op>, ended: Ended) {
        let at = self.history.now();
        let outcome = match &ended {
            Ended::Committed(replies) => {
                ops = with_lists(ops, replies);
                Outcome::Committed { at }
            }
            Ended::Aborted => Outcome::Aborted { at },
            Ended::Unknown(_) => Outcome::Unknown,
        };
        let client = self.id;
        self.history
            .tell(|| format!("client {client} {ops:?} {outcome:?}"));
        let mut txns = self.history.txns.borrow_mut();
        if let Ended::Unknown(Some(id)) = ended {
            self.history.unknown.borrow_mut().push((id, txns.len()));
        }
        txns.push(Txn {
            client,
            invoked,
            outcome,
            ops,
            follows: None,
        });
    }

    /// Runs the same operations as one script. `named`: pass the keys in `KEYS`.
    async fn exec_script(&mut self, ops: &[Op], named: bool) -> Ended {
        let keys: Vec<String> = ops
            .iter()
            .map(|op| match op {
                Op::Append { key, .. } | Op::Read { key, .. } => self.history.lists.name(*key),
            })
            .collect();
        let elements = ops.iter().map(|op| match op {
            Op::Append { element, .. } => format!("{element},"),
            Op::Read { .. } => String::new(),
        });
        let count = keys.len().to_string();
        let mut words = vec!["EVAL".to_owned(), SCRIPT.to_owned()];
        if named {
            words.push(count);
        } else {
            words.extend(["0".to_owned(), "names".to_owned(), count]);
        }
        words.extend(keys);
        words.extend(elements);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let ended = self.call(command(&words)).await;
        self.history.count(match &ended {
            Ended::Committed(_) => "scripts committed",
            Ended::Aborted => "scripts aborted",
            Ended::Unknown(_) => "scripts unknown",
        });
        ended
    }
}

/// Gives the first operations their replies.
pub fn with_lists(mut ops: Vec<Op>, replies: &[Frame]) -> Vec<Op> {
    for (op, reply) in ops.iter_mut().zip(replies) {
        if let Op::Read { list, .. } = op {
            *list = Some(parse_list(reply));
        }
    }
    ops
}

/// Parses a list that is stored as `1,2,3,`.
pub fn parse_list(reply: &Frame) -> Vec<u64> {
    let text = text(reply).unwrap_or_default();
    let elements = text.split(',').filter(|part| !part.is_empty());
    elements
        .map(|part| part.parse().expect("a list of numbers"))
        .collect()
}
