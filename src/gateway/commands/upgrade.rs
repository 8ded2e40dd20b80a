//! `QUORATE UPGRADE`: the releases that the nodes run, as JSON. `QUORATE UPGRADE FINALIZE` makes an upgrade final, and then replies the
//! same.

use bytes::Bytes;

use quorate_base::Reply;
use quorate_cluster::{Node, status};

pub(crate) async fn upgrade(node: &Node, args: &[Bytes]) -> Reply {
    let answer = match args {
        [] => status::upgrade(node).await,
        [word] if word.eq_ignore_ascii_case(b"finalize") => status::finalize_upgrade(node).await,
        _ => return Reply::err("ERR try QUORATE UPGRADE, or QUORATE UPGRADE FINALIZE"),
    };
    let json = answer.and_then(|upgrade| serde_json::to_vec(&upgrade).map_err(|e| e.to_string()));
    json.map_or_else(|why| Reply::err(format!("ERR {why}")), Reply::bulk)
}
