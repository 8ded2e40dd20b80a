//! Tasks that watch the nodes: who leads, and how busy, healthy, full and far behind each node is. They decide nothing themselves.

pub(crate) mod disk_watch;
pub(crate) mod health_watch;
pub(crate) mod lagging;
pub(crate) mod leader_watch;
pub(crate) mod loads;
pub(crate) mod members;
pub(crate) mod obstacles;
pub(crate) mod outage;
pub(crate) mod room;
pub(crate) mod standby;
