//! Access lists, as Redis 7.0 has them: who a client is, and what it may do. `check.rs` decides about every request.
//!
//! ```text
//!  rules (`ACL SETUSER`) ─▶ User { passwords, selectors } ─▶ stored rules ─log─▶ all nodes ─▶ Accounts ─▶ Login::check(request)
//! ```
//!
//! | module | what is there |
//! |---|---|
//! | `allowed` | a set of commands, and its shortest description |
//! | `selector`, `user` | what rules do |
//! | `ordered` | the lists that rules add to |
//! | `check` | whether a user may run a request |
//! | `counterparts` | the Redis commands whose rights Quorate's own commands need as well |
//! | `accounts` | the users of one version, and the user of a connection |
//! | `doors` | what a node's connections share: its accounts, and the log of refusals |
//! | `refusals` | `ACL LOG` |
//! | `attempts` | logins that fail |
//! | `limits` | how many connections and requests a user may have |
//! | `file` | ACL files |
//! | `changes` | changes users on all nodes |
//! | `configured` | what the users in a node's config do to those of the cluster |
//! | `members` | the keys by which nodes recognise each other, unless they have certificates or a secret |

pub(crate) mod accounts;
mod allowed;
pub(crate) mod attempts;
pub(crate) mod changes;
pub(crate) mod check;
pub(crate) mod configured;
mod counterparts;
pub(crate) mod doors;
pub(crate) mod file;
pub(crate) mod limits;
pub(crate) mod members;
mod ordered;
pub(crate) mod refusals;
pub(crate) mod selector;
#[cfg(test)]
mod tests;
pub(crate) mod user;
