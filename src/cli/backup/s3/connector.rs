//! Opens connections: TCP, for HTTPS perhaps a proxy's tunnel, and TLS.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use quorate_host::Duplex;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use super::tls;
use super::variables::Variables;

/// The first that is set counts.
const PROXIES: [&str; 6] = [
    "ALL_PROXY",
    "all_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
];

#[derive(Clone)]
pub struct Connector {
    tls: TlsConnector,
    proxy: Option<Arc<Matcher>>,
}

/// hyper's traits can be implemented only for a type of this crate.
pub trait Link: Duplex {}
impl<T: Duplex> Link for T {}

impl Connection for Box<dyn Link> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

fn proxy(variables: Variables<'_>) -> Option<Matcher> {
    let mut addresses = PROXIES.iter().filter_map(|name| variables.get(name));
    let address = addresses.find(|address| !address.starts_with("socks"))?;
    let direct = variables.first(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let is_off = direct.split(',').any(|host| host.trim() == "*");
    (!is_off).then(|| {
        Matcher::builder()
            .https(address)
            .no(direct.replace("*.", "."))
            .build_lossy()
    })
}

impl Connector {
    pub fn new(variables: Variables<'_>) -> Result<Connector, String> {
        Ok(Connector {
            tls: tls::connector(variables.get("AWS_CA_BUNDLE").as_deref())?,
            proxy: proxy(variables).map(Arc::new),
        })
    }

    async fn connect(self, to: Uri) -> io::Result<Box<dyn Link>> {
        let plain: Box<dyn Link> =
            if let Some(proxy) = self.proxy.as_ref().and_then(|proxy| proxy.intercept(&to)) {
                let direct = Connector {
                    proxy: None,
                    ..self.clone()
                };
                let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
                if let Some(login) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(login.clone());
                }
                let opened = tunnel.call(to.clone()).await;
                opened.map_err(io::Error::other)?.into_inner()
            } else {
                let mut tcp = HttpConnector::new();
                tcp.enforce_http(false);
                tcp.set_nodelay(true);
                Box::new(tcp.call(to.clone()).await.map_err(io::Error::other)?.into_inner())
            };
        if to.scheme_str() != Some("https") {
            return Ok(plain);
        }
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(self.tls.connect(name, plain).await?))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Link>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(to).await.map(TokioIo::new) })
    }
}
