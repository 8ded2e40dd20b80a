//! Carries object_store's requests. An attempt may take any time, and fails only when nothing moves. Each error, also one in a reply, becomes
//! a [`Failure`] here, where its headers are still known.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connector::Connector;
use super::failure::{Failure, Peer};
use super::listing;

/// An attempt fails if it makes no progress for this long. Amazon closes idle connections after about 20 s.
pub const SILENCE: Duration = Duration::from_secs(15);
/// The steps in which the progress of an upload is seen.
const PIECE_BYTES: usize = 64 << 10;
/// Of any reply but an object.
const REPLY_BYTES_MAX: usize = 10 << 20;

#[derive(Debug, Clone)]
pub struct Transport {
    http: Client<Connector, Watched>,
    peer: Peer,
    silence: Duration,
}

/// The body of a request, which tells whenever the connection takes a piece of it.
pub struct Watched {
    pub rest: Bytes,
    pub progress: Arc<Notify>,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.notify_one();
        let count = self.rest.len().min(PIECE_BYTES);
        Poll::Ready((count > 0).then(|| Ok(Frame::data(self.rest.split_to(count)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

/// Waits for the work, unless there is no progress for the time `silence`.
pub async fn watch<T>(
    work: impl Future<Output = T>,
    progress: &Notify,
    silence: Duration,
) -> Result<T, Failure> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            moved = timeout(silence, progress.notified()) => moved.map_err(|_| silent(silence))?,
        }
    }
}

fn silent(silence: Duration) -> Failure {
    Failure::lost(format!("timed out: no progress for {} s", silence.as_secs()))
}

fn pieces(body: Incoming, silence: Duration) -> impl Stream<Item = Result<Bytes, Failure>> {
    stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(silence, body.frame())
            .await
            .map_err(|_| silent(silence))?;
        let frame = frame.transpose().map_err(|e| Failure::of_connection(&e))?;
        Ok(frame.map(|frame| (frame.into_data().unwrap_or_default(), body)))
    })
}

async fn text(body: Incoming, silence: Duration) -> Result<String, Failure> {
    let (mut pieces, mut all) = (pin!(pieces(body, silence)), Vec::new());
    while let Some(piece) = pieces.try_next().await? {
        all.extend_from_slice(&piece);
        if all.len() > REPLY_BYTES_MAX {
            return Err(Failure::fatal(
                "the reply is too long. Is AWS_ENDPOINT_URL that of an S3 API?",
            ));
        }
    }
    Ok(String::from_utf8_lossy(&all).into_owned())
}

impl Transport {
    pub fn new(connector: Connector, region: &str) -> Transport {
        Transport {
            http: Client::builder(TokioExecutor::new())
                .pool_idle_timeout(SILENCE)
                .build(connector),
            peer: Peer::Bucket {
                region: region.into(),
            },
            silence: SILENCE,
        }
    }

    pub fn for_credentials(&self) -> Transport {
        Transport {
            peer: Peer::Issuer,
            ..self.clone()
        }
    }

    pub fn with_patience(&self, patience: Duration) -> Transport {
        Transport {
            silence: SILENCE + patience,
            ..self.clone()
        }
    }

    async fn send(&self, request: HttpRequest) -> Result<Response<Incoming>, Failure> {
        let (mut head, body) = request.into_parts();
        let rest = body
            .collect()
            .await
            .map_err(|e| Failure::fatal(e.to_string()))?
            .to_bytes();
        // Google refuses these without a length, even if they are empty.
        if matches!(head.method, Method::POST | Method::PUT) {
            head.headers.insert(CONTENT_LENGTH, rest.len().into());
        }
        head.headers.insert(
            USER_AGENT,
            HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION"))),
        );
        // A space is signed as %20, and not every server takes a plus for one.
        if let Some((path, query)) = head.uri.to_string().split_once('?') {
            let uri = format!("{path}?{}", query.replace('+', "%20")).parse();
            head.uri = uri.map_err(|e| Failure::fatal(format!("the request's URL: {e}")))?;
        }
        let progress = Arc::new(Notify::new());
        let body = Watched {
            rest,
            progress: Arc::clone(&progress),
        };
        let reply = watch(
            self.http.request(Request::from_parts(head, body)),
            &progress,
            self.silence,
        )
        .await?;
        reply.map_err(|e| Failure::of_connection(&e))
    }

    async fn exchange(&self, request: HttpRequest, server: String) -> Result<HttpResponse, Failure> {
        let (is_get, has_query) = (request.method() == Method::GET, request.uri().query().is_some());
        let (mut head, body) = self.send(request).await?.into_parts();
        if !head.status.is_success() {
            // The status is enough if the body is lost.
            let body = text(body, self.silence).await.unwrap_or_default();
            return Err(Failure::of_reply(&self.peer, &head, &body));
        }
        if is_get && !has_query {
            // rclone sends a range with the status of a whole object.
            if head.headers.contains_key(CONTENT_RANGE) {
                head.status = StatusCode::PARTIAL_CONTENT;
            }
            let frames = pieces(body, self.silence)
                .map_ok(Frame::data)
                .map_err(move |failure| failure.at(&server));
            return Ok(Response::from_parts(
                head,
                HttpResponseBody::new(StreamBody::new(frames)),
            ));
        }
        let body = text(body, self.silence).await?;
        // While it joins the parts of an upload, a server sends the status before it knows the outcome.
        if body.trim_end().ends_with("</Error>") {
            return Err(Failure::of_reply(&self.peer, &head, &body));
        }
        let body = if is_get { listing::readable(&body) } else { body };
        Ok(Response::from_parts(head, body.into()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri();
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let server = format!("{}://{host}", uri.scheme_str().unwrap_or_default());
        self.exchange(request, server.clone())
            .await
            .map_err(|failure| failure.at(&server))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
