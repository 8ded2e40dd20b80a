//! Which commands there are, and how Redis describes them: `COMMAND`, `HELP`, and the errors for unknown commands and wrong numbers of
//! arguments. Imports no other module of the gateway.

pub mod command;
pub(crate) mod conditions;
pub mod docs;
pub mod errors;
pub mod facts;
pub mod help;
pub(crate) mod keys;
pub mod table;
