//! A port forward that can be broken and pointed elsewhere, and that records what clients send.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::tcp::ReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

/// What is behind the port.
#[derive(Clone)]
pub enum To {
    Node(SocketAddr),
    /// A server that gives the first reply whose word is in the request, and knows no other commands.
    Played(Vec<(&'static str, String)>),
    Silence,
    /// Connections are closed at once.
    Nothing,
}

pub struct Forward {
    pub address: SocketAddr,
    to: watch::Sender<To>,
    heard: Arc<Mutex<String>>,
    _runtime: Runtime,
}

pub fn runtime() -> Runtime {
    let built = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    built.expect("a runtime starts")
}

impl Forward {
    pub fn new(to: To) -> Forward {
        let runtime = runtime();
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let (to, heard) = (watch::Sender::new(to), Arc::<Mutex<String>>::default());
        let (targets, record) = (to.clone(), Arc::clone(&heard));
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (mut target, record) = (targets.subscribe(), Arc::clone(&record));
                let to = target.borrow_and_update().clone();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = target.changed() => {}
                        _ = serve(client, to, &record) => {}
                    }
                });
            }
        });
        Forward {
            address,
            to,
            heard,
            _runtime: runtime,
        }
    }

    /// Also ends all connections.
    pub fn point(&self, to: To) {
        self.to.send_replace(to);
    }

    pub fn heard(&self) -> String {
        self.heard.lock().clone()
    }
}

async fn next(requests: &mut ReadHalf<'_>, heard: &Mutex<String>) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(64 << 10);
    requests
        .read_buf(&mut bytes)
        .await
        .ok()
        .filter(|read| *read > 0)?;
    heard.lock().push_str(&String::from_utf8_lossy(&bytes));
    Some(bytes)
}

async fn serve(mut client: TcpStream, to: To, heard: &Mutex<String>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let (mut requests, mut replies) = client.split();
    match &to {
        To::Nothing => {}
        To::Silence => while next(&mut requests, heard).await.is_some() {},
        To::Played(known) => {
            while let Some(request) = next(&mut requests, heard).await {
                let request = String::from_utf8_lossy(&request);
                let found = known.iter().find(|(word, _)| request.contains(word));
                let reply = found.map_or("-ERR unknown command\r\n", |(_, reply)| reply);
                replies.write_all(reply.as_bytes()).await?;
            }
        }
        To::Node(node) => {
            let mut node = TcpStream::connect(node).await?;
            node.set_nodelay(true)?;
            let (mut from_node, mut to_node) = node.split();
            let sending = async {
                while let Some(bytes) = next(&mut requests, heard).await {
                    to_node.write_all(&bytes).await?;
                }
                io::Result::Ok(())
            };
            tokio::select! {
                _ = sending => {}
                _ = copy(&mut from_node, &mut replies) => {}
            }
        }
    }
    Ok(())
}
