//! The value of a key as transactions at gateways hold it, and when it expires.

use std::sync::Arc;

use crate::values::Value;
use quorate_base::Millis;

/// The value and expiry of a key, or `None` if it is absent.
pub type KeyContent = Option<(Value, Option<Millis>)>;

#[must_use]
pub fn is_remote(held: &KeyContent) -> bool {
    matches!(held, Some((Value::Remote(_), _)))
}

/// When a key or the first field of its hash expires.
#[must_use]
pub fn soonest(held: &KeyContent) -> Option<Millis> {
    let (value, expires) = held.as_ref()?;
    let of_fields = match value {
        Value::Remote(remote) => remote.outline.next_expiry,
        value => value.view().next_expiry(),
    };
    of_fields.into_iter().chain(*expires).min()
}

/// What is left of a key at `time`, if nobody writes it. The node that has a remote value drops its fields before each command.
#[must_use]
pub fn as_of(held: KeyContent, time: Millis) -> KeyContent {
    let (mut value, expires) = held.filter(|(_, expires)| expires.is_none_or(|at| at > time))?;
    if let Value::Remote(remote) = &mut value {
        Arc::make_mut(remote)
            .outline
            .next_expiry
            .take_if(|at| *at <= time);
    }
    (value.drop_expired(time) == 0 || !value.is_empty()).then_some((value, expires))
}
