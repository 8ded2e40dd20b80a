//! The part of a session that only a connection that doesn't count as a client needs: one beyond the limit (`connections/reserve.rs`), or a
//! guest.

use super::requests::Session;
use super::socket::Requests;
use crate::access::doors::asks_for_steps;
use crate::connections::reserve::{Place, Screened, TOO_MANY};
use quorate_base::Reply;

impl Session {
    /// The session of a connection that has this place, if any.
    #[must_use]
    pub(crate) fn beyond_limit(mut self, place: Option<Place>) -> Session {
        self.place = place.map(Box::new);
        self
    }

    /// Removes the requests that may not run. Returns the error with which the connection then ends.
    pub(super) fn screen(&mut self, requests: &mut Requests) -> Option<String> {
        // Otherwise any client could evade the limit as a guest.
        if self.client.is_guest()
            && !(requests.len() <= 1 && requests.iter().all(|request| asks_for_steps(request)))
        {
            requests.clear();
            return Some("ERR a guest's lane has to begin with HELLO RESUMABLE".into());
        }
        match self.place.as_mut()?.screen(requests) {
            Screened::Passed => None,
            Screened::Warned => {
                self.tell_refused();
                None
            }
            Screened::Refused => {
                self.shared.stats.refused.add(1);
                Some(TOO_MANY.into())
            }
        }
    }

    pub(super) fn tell_refused(&mut self) {
        self.shared.stats.refused.add(1);
        self.reply(&Reply::err(TOO_MANY));
    }
}

/// As [`Place::expire`]. Never returns for `None`.
pub(super) async fn expire(place: Option<&Place>) {
    match place {
        Some(place) => Box::pin(place.expire()).await,
        None => std::future::pending().await,
    }
}
