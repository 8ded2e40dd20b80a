//! Tests of the server that take long, or need Redis or root. `bash tests/extended system [FILTER]` runs them.

mod acl;
mod cluster;
mod command_info;
mod differential;
mod dump;
mod in_process;
