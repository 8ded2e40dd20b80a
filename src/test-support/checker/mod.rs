//! Consistency checkers for tests: they take a history of requests and replies, and accept it or explain a violation in words. The server
//! never uses them.
//!
//! - [`linear`]: linearizability of single operations, for any [`linear::Model`]; [`register`] is the model of one key. Linearizability is
//!   local (Herlihy & Wing 1990), so check the history of each key alone.
//! - [`list_append`]: strict serializability of transactions over many keys.
//!
//! Not here: recording histories, and clocks. All times in a history are nanoseconds on one clock. Calls with equal times count as
//! concurrent, so a coarse clock can hide a violation but never causes a false one.

pub mod linear;
pub mod list_append;
pub mod register;
