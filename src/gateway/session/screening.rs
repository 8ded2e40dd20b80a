//! The part of a session that only a connection beyond the limit needs (`connections/reserve.rs`).

use super::requests::Session;
use super::socket::Requests;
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
