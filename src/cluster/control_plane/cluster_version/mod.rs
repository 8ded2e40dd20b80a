//! The version of the rules that all groups follow (`machine/rules.rs`): how a cluster gets its first one, and how a new one spreads.

pub(crate) mod bootstrap;
pub(crate) mod rules;
