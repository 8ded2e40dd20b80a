//! The keyspace events of commands that move elements, and of those that choose the key or the end from which they pop.

use bytes::Bytes;

use super::{Collector, Command};
use crate::commands::transfer::Transfer;
use crate::notices::Touched;
use quorate_base::events::Events;

impl Collector {
    pub(super) fn transfer(&mut self, command: &Command, touched: &[Touched]) {
        let Command::Call(call) = command else { return };
        let of = |key: &Bytes| touched.iter().find(|touched| touched.key == key);
        match call.transfer() {
            Some(Transfer::Pop { side, .. }) => self.each(side.class(), side.pop(), touched),
            Some(Transfer::Move { from, to, out, into }) => {
                if let (Some(from), Some(to)) = (of(from), of(to)) {
                    self.appears(to);
                    self.add(Events::LIST, into.push(), &to.key);
                    self.add(Events::LIST, out.pop(), &from.key);
                    self.goes(from);
                }
            }
            Some(Transfer::MoveMember { from, to, .. }) => {
                if let Some(from) = of(from) {
                    self.simple(Events::SET, "srem", from);
                }
                if let Some(to) = of(to) {
                    self.simple(Events::SET, "sadd", to);
                }
            }
            None => {}
        }
    }
}
