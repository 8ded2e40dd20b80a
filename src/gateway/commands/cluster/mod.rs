//! The commands that answer otherwise at the port for clients in cluster mode: `CLUSTER`, `READONLY`, `READWRITE`, `ASKING`, `ROLE` and
//! `INFO`. The shape of the replies is Redis 7.0's; `cluster/control_plane/map/topology.rs` decides who is a master. `share` has the
//! commands on all keys, and keyspace events.

mod keys;
mod replies;
mod share;

use bytes::Bytes;

use crate::catalogue::table::{self, GatewayCommand};
use crate::catalogue::{errors, help};
use crate::shared::Shared;
use quorate_base::{GroupId, Reply};
use quorate_cluster::{Node, map, status};
use replies::Shown;
pub(crate) use share::{confined, is_event_of_other};

/// Checks the arguments of `CLUSTER`. Here it also knows `MYSHARDID`, which came with Redis 7.2.
///
/// # Errors
/// As for [`table::check`].
pub(crate) fn check(own: &'static GatewayCommand, args: &[Bytes]) -> Result<(), Reply> {
    match args {
        [sub] if sub.eq_ignore_ascii_case(b"myshardid") => Ok(()),
        _ => table::check(own, args),
    }
}

/// `ROLE`, as it is answered at this port.
pub(crate) fn role(node: &Node) -> Reply {
    shown(node).role()
}

fn shown(node: &Node) -> Shown {
    Shown {
        cluster: node.cluster_id(),
        me: node.id(),
        topology: map::topology(node),
    }
}

/// `CLUSTER`. The number of arguments must have been checked.
pub(crate) async fn cluster(node: &Node, shared: &Shared, args: &[Bytes]) -> Reply {
    let sub = args[0].to_ascii_lowercase();
    match sub.as_slice() {
        b"slots" => shown(node).slots(),
        b"shards" => shown(node).shards(),
        b"nodes" => shown(node).nodes(),
        b"info" => information(node),
        b"myid" => Reply::bulk(shown(node).my_id()),
        b"myshardid" => Reply::bulk(shown(node).my_shard_id()),
        b"links" => shown(node).links(shared.started_at()),
        b"replicas" | b"slaves" => shown(node).replicas(&args[1]),
        b"count-failure-reports" => shown(node).failure_reports(&args[1]),
        b"keyslot" => keys::slot(&args[1]),
        b"countkeysinslot" => keys::count(node, &args[1]).await,
        b"getkeysinslot" => keys::names(node, &args[1], &args[2]).await,
        b"bumpepoch" => Reply::Simple(format!("STILL {}", map::topology(node).epoch).into()),
        // It is always on disk.
        b"saveconfig" => Reply::ok(),
        b"help" => help::reply("cluster"),
        _ => Reply::err(format!(
            "ERR CLUSTER {} is not supported: Quorate itself decides where slots and replicas are. `quorate nodes` shows and changes \
             the nodes",
            errors::text(&sub.to_ascii_uppercase())
        )),
    }
}

/// `CLUSTER INFO`.
fn information(node: &Node) -> Reply {
    let readiness = status::readiness(node);
    let slots = |group: &GroupId| match group {
        GroupId::Shard(shard) => node.ring().slots_of(*shard),
        GroupId::Coordinator(_) => 0,
    };
    shown(node).info(readiness.can_serve, readiness.lost.iter().map(slots).sum())
}
