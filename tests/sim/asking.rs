//! Lets a scenario wait for the result of a short-lived client.
//!
//! For turmoil, each client is a host with a link to every other, and each link costs time in every step. Scenarios ask hundreds of
//! questions, so these share one host.

use std::cell::Cell;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use crate::world::World;

const HOST: &str = "asker";

/// What the host runs when it starts next.
pub type Question = Rc<Cell<Option<LocalBoxFuture<'static, ()>>>>;

impl World<'_> {
    /// Runs until the client has ended.
    pub fn ask<T: 'static>(&mut self, client: impl Future<Output = T> + 'static) -> T {
        let (client, mut answer) = client.remote_handle();
        if let Some(question) = &self.question {
            question.set(Some(client.boxed_local()));
            self.sim.bounce(HOST);
        } else {
            let question = Rc::new(Cell::new(Some(client.boxed_local())));
            self.question = Some(Rc::clone(&question));
            self.sim.host(HOST, move || {
                question.take().expect("each start has a question").map(Ok)
            });
        }
        loop {
            self.step();
            if let Some(answer) = (&mut answer).now_or_never() {
                return answer;
            }
        }
    }
}
