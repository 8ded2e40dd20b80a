//! What a client may ask before it resumes a session. It needs no login, so the client can check the cluster before it sends its password.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::catalogue::errors::text;
use crate::commands::nodes::parse_cluster_id;
use crate::connections::hang_up::HangUp;
use crate::session::input::Input;
use crate::session::requests::Session;
use quorate_base::Reply;
use quorate_cluster::{Node, status};
use quorate_host::Stream;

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
    /// Sends the reply to a greeting, and goes on with the protocol that it has asked for.
    pub(in crate::session) async fn change_protocol(
        mut self,
        mut stream: Stream,
        input: Input,
        hang_up: HangUp,
    ) -> io::Result<Option<Stream>> {
        self.replies.out.write(&mut stream).await?;
        self.replies.out.send_all(&mut stream).await?;
        if self.becomes_link {
            return Ok(Some(stream));
        }
        Box::new(self)
            .serve_steps(stream, input, hang_up)
            .await
            .map(|()| None)
    }

    /// `HELLO RESUMABLE [PROXY address | LANES]`.
    pub(in crate::session) fn offer_steps(&mut self, options: &[Bytes]) -> Reply {
        let asks_for_lanes = matches!(options, [word] if word.eq_ignore_ascii_case(b"lanes"));
        let proxy = match options {
            [] => None,
            _ if asks_for_lanes && !self.client.is_lane() => None,
            [word, address] if word.eq_ignore_ascii_case(b"proxy") && address.len() <= ADDRESS_BYTES_MAX => {
                Some(address)
            }
            _ => return Reply::syntax(),
        };
        if self.state.in_cluster_mode || self.setters.is_some() || self.becomes_link {
            return Reply::err(
                "ERR HELLO RESUMABLE must be the first command of a connection, at the ordinary client port of a node",
            );
        }
        if asks_for_lanes {
            self.becomes_link = true;
            return Reply::ok();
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
