//! The part of `standstill.py` by the `redis` crate: `standstill one|sentinel|cluster PORT…`.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;
use redis::sentinel::{SentinelClient, SentinelServerType};
use redis::{Client, Cmd, ErrorKind, FromRedisValue, RedisResult};

const PAUSE: Duration = Duration::from_millis(10);

enum Connection {
    Single(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl Connection {
    async fn open(way: &str, urls: Vec<String>) -> RedisResult<Connection> {
        match way {
            "cluster" => {
                let client = ClusterClient::new(urls)?;
                let connection = Box::pin(client.get_async_connection()).await?;
                Ok(Connection::Cluster(connection))
            }
            "sentinel" => {
                let name = String::from("mymaster");
                let mut client = SentinelClient::build(urls, name, None, SentinelServerType::Master)?;
                let connection = Box::pin(client.get_async_connection()).await?;
                Ok(Connection::Single(connection))
            }
            _ => {
                let url = urls.into_iter().next().unwrap_or_default();
                let client = Client::open(url)?;
                let connection = Box::pin(client.get_multiplexed_async_connection()).await?;
                Ok(Connection::Single(connection))
            }
        }
    }

    async fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        match self {
            Connection::Single(connection) => command.query_async(connection).await,
            Connection::Cluster(connection) => command.query_async(connection).await,
        }
    }

    /// Writes a key and reads it back.
    async fn round(&mut self, key: &str, value: usize) -> RedisResult<()> {
        let () = self.call(redis::cmd("SET").arg(key).arg(value)).await?;
        let found: Option<usize> = self.call(redis::cmd("GET").arg(key)).await?;
        if found == Some(value) {
            return Ok(());
        }
        let what = format!("{key} is {found:?}");
        Err((ErrorKind::Client, "WRONG", what).into())
    }
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1);
    let way = args.next().unwrap_or_default();
    let urls: Vec<String> = args.map(|port| format!("redis://127.0.0.1:{port}")).collect();
    let mut open: Option<Connection> = None;
    for n in 0_usize.. {
        let connection = match open.take() {
            Some(connection) => Ok(connection),
            None => Connection::open(&way, urls.clone()).await,
        };
        let done = match connection {
            Ok(mut connection) => {
                let done = connection.round(&format!("redis-rs:{way}:{n}"), n).await;
                // Only the connection to a cluster reconnects by itself.
                if done.is_ok() || matches!(connection, Connection::Cluster(_)) {
                    open = Some(connection);
                }
                done
            }
            Err(error) => Err(error),
        };
        match done {
            Ok(()) => println!("ok"),
            Err(error) => println!("{error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
