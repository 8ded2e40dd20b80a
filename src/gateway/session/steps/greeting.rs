//! What a client may ask before it resumes a session. It needs no login, so the client can check the cluster before it sends its password.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::catalogue::errors::text;
use crate::commands::nodes::parse_cluster_id;
use crate::session::requests::Session;
use quorate_base::Reply;
use quorate_cluster::{Node, status};

const ADDRESS_BYTES_MAX: usize = 256;

/// The line that answers `REPLACES id`.
pub(super) fn replaces(node: &Node, id: &[u8]) -> String {
    let (stored, asked) = (node.settings().stored(), parse_cluster_id(id));
    if stored.replaced_clusters().any(|id| Some(id) == asked) {
        return "+OK\r\n".into();
    }
    "-ERR this cluster has not replaced that one\r\n".into()
}

impl Session {
    /// `HELLO RESUMABLE [PROXY address]`.
    pub(in crate::session) fn offer_steps(&mut self, options: &[Bytes]) -> Reply {
        let proxy = match options {
            [] => None,
            [word, address] if word.eq_ignore_ascii_case(b"proxy") && address.len() <= ADDRESS_BYTES_MAX => {
                Some(address)
            }
            _ => return Reply::syntax(),
        };
        if self.state.in_cluster_mode || self.setters.is_some() {
            return Reply::err(
                "ERR HELLO RESUMABLE must be the first command of a connection, at the ordinary client port of a node",
            );
        }
        if !status::readiness(&self.node).can_serve {
            return Reply::err(format!("CLUSTERDOWN {}", status::verdict(&self.node).in_words()));
        }
        if let Some(address) = proxy {
            self.client.note_proxy(text(address));
            // The proxy may be on loopback, and have a certificate, while its application is anywhere.
            let reached_at = text(address).parse::<SocketAddr>();
            if reached_at.is_ok_and(|at| self.node.config().access.protects_from(at.ip())) {
                self.client.is_exposed.store(true, Ordering::Relaxed);
                self.state.login = Session::first_login(&self.node, &self.shared, &self.client);
            }
        }
        self.may_be_client_of_0_4 = proxy.is_none();
        self.setters = Some(Box::default());
        Reply::Simple(format!("{:032x}", self.node.cluster_id()).into())
    }
}
