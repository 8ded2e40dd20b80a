//! Lets a run use values at other nodes without a thread that waits for them. It is rehearsed: a rehearsal ends at its first request that
//! has no answer yet, and the next one begins when the answer is there. The real run then finds all answers.
//!
//! That takes a rehearsal for each request, so it suits only a single command, or a simulation, which has no threads.
//!
//! An answer is used only for an equal request, and a request has all that its answer depends on. So a run that differs from its rehearsals
//! only misses answers.

use parking_lot::Mutex;

use crate::data_plane::remote::references::Answer;
use crate::rpc::remote::RemoteRequest;
use quorate_base::NodeId;

pub(super) type Question = (NodeId, RemoteRequest);

#[derive(Default)]
pub(super) struct Rehearsals {
    answers: Mutex<Vec<(Question, Answer)>>,
    open: Mutex<Option<Question>>,
}

impl Rehearsals {
    /// `None` if the question is new. The first new one is kept for [`Rehearsals::take_question`].
    pub(super) fn answer_to(&self, question: &Question) -> Option<Answer> {
        let answers = self.answers.lock();
        let found = answers.iter().find(|(asked, _)| asked == question);
        if found.is_none() {
            self.open.lock().get_or_insert_with(|| question.clone());
        }
        found.map(|(_, answer)| answer.clone())
    }

    pub(super) fn take_question(&self) -> Option<Question> {
        self.open.lock().take()
    }

    pub(super) fn add(&self, question: Question, answer: Answer) {
        self.answers.lock().push((question, answer));
    }
}
