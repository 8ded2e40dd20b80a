//! What backups and restores make of the states and logs of groups. These tests start no node.

mod copies;
mod past;
