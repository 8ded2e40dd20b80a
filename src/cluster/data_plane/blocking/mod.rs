//! Blocked clients such as those of `BLPOP`: the wait queues at the shards' leaders, and the clients' places in them.

pub(crate) mod blocked_clients;
pub(crate) mod deliveries;
pub(crate) mod queued_client;
pub(crate) mod wait_queues;
