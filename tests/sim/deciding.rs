//! Transactions on lists whose client decides by what it has read, without `WATCH`: between `BEGIN` and `COMMIT`, or with conditions.

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Sent, Verdict, command, text, verdict};
use crate::lists::with_lists;
use crate::workload::{Ended, Worker};
use test_support::checker::list_append::{Op, Txn};

impl Worker {
    /// Adds the replies, up to the first error. Returns whether there was none.
    async fn ask(&mut self, commands: &[Frame], replies: &mut Vec<Frame>) -> bool {
        let Sent::Replied(all) = self.send(commands).await else {
            return false;
        };
        let (before, is_done) = (replies.len(), |reply: &Frame| {
            matches!(verdict(reply), Verdict::Done(_))
        });
        replies.extend(all.into_iter().take_while(is_done));
        replies.len() == before + commands.len()
    }

    /// Whatever the outcome is, its reads must fit one moment.
    pub async fn interact(&mut self) {
        let appends = [0.0, 0.3, 0.6][self.rng.random_range(0..3)];
        let ops = [self.some_ops(0.0), self.some_ops(appends)].concat();
        let (invoked, mut replies) = (self.history.now(), Vec::new());
        let mut is_open = self.ask(&[command(&["BEGIN", "PINNED"])], &mut Vec::new()).await;
        for some in self.commands(&ops).chunks(self.rng.random_range(1..=3)) {
            is_open = is_open && self.ask(some, &mut replies).await;
        }
        let read_until = self.history.now();
        let ended = if is_open && self.rng.random_bool(0.9) {
            self.commit(&replies).await
        } else {
            if !self.ask(&[command(&["ROLLBACK"])], &mut Vec::new()).await {
                self.switch_node();
            }
            Ended::Aborted
        };
        if let Ended::Committed(_) = ended {
            self.history.count("interactive transactions");
        } else if !replies.is_empty() {
            let seen = with_lists(ops.clone(), &replies);
            let view = Txn::view(self.id, (invoked, read_until), &seen);
            self.history.tell(|| format!("without a commit: {view:?}"));
            self.history.txns.borrow_mut().push(view);
            self.history.count("reads of aborted transactions");
        }
        self.note(invoked, ops, ended);
    }

    async fn commit(&mut self, replies: &[Frame]) -> Ended {
        match self.send(&[command(&["COMMIT"])]).await {
            Sent::Never => Ended::Aborted,
            Sent::Lost => Ended::Unknown(None),
            Sent::Replied(reply) => match verdict(&reply[0]) {
                Verdict::Done(_) => Ended::Committed(replies.to_vec()),
                Verdict::Refused => Ended::Aborted,
                Verdict::Unknown(id) => Ended::Unknown(Some(id)),
            },
        }
    }

    /// If `EXEC` succeeds, its conditions are reads of its transaction. If it replies nil, one of these lists has grown.
    pub async fn transact_on_conditions(&mut self) {
        let (reads, ops, mut seen) = (self.some_ops(0.0), self.some_ops(0.7), Vec::new());
        if !self.ask(&self.commands(&reads), &mut seen).await {
            return;
        }
        let mut exec = vec!["EXEC".to_owned()];
        for (Op::Read { key, .. } | Op::Append { key, .. }, list) in reads.iter().zip(&seen) {
            let word = if text(list).is_some() { "IFEQ" } else { "NX" };
            exec.extend(
                [word.to_owned(), self.history.lists.name(*key)]
                    .into_iter()
                    .chain(text(list)),
            );
        }
        let (mut all, invoked) = (self.in_multi(self.commands(&ops)), self.history.now());
        let last = all.len() - 1;
        all[last] = command(&exec.iter().map(String::as_str).collect::<Vec<_>>());
        let sent = self.send(&all).await;
        let ended = match self.outcome_of_exec(&sent, last) {
            Ended::Committed(replies) => {
                self.history.count("transactions with conditions");
                Ended::Committed([&seen[..], &replies].concat())
            }
            ended => ended,
        };
        self.note(invoked, [&reads[..], &ops].concat(), ended);
        let mut now = Vec::new();
        if matches!(sent, Sent::Replied(replies) if replies[last] == Frame::Null)
            && self.ask(&self.commands(&reads), &mut now).await
        {
            assert_ne!(now, seen, "a conflict is invented: {exec:?}");
        }
    }
}
