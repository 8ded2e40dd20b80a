//! An encrypted connection.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[cfg(feature = "server")]
use super::certificate::Certificate;
use super::explain::explain;
use crate::net::Stream;

/// TLS over another connection.
///
/// What the connection below doesn't take at once waits here, encrypted. It is sent on whenever this connection is read, written or
/// flushed, so a task that waits for an answer need not flush its question.
pub struct TlsStream(tokio_rustls::TlsStream<Stream>);

impl TlsStream {
    /// A connection after its handshake.
    pub(super) fn wrap(stream: impl Into<tokio_rustls::TlsStream<Stream>>) -> Stream {
        Stream::Tls(Box::new(TlsStream(stream.into())))
    }

    /// The connection that carries the encrypted bytes.
    pub(crate) fn below(&self) -> &Stream {
        self.0.get_ref().0
    }

    /// Whether the other side has shown a certificate that was accepted.
    pub(crate) fn is_certified(&self) -> bool {
        self.0.get_ref().1.peer_certificates().is_some()
    }

    /// The common name in the other side's certificate.
    #[cfg(feature = "server")]
    pub(crate) fn certified_name(&self) -> Option<String> {
        let certificates = self.0.get_ref().1.peer_certificates()?;
        Certificate::read(certificates.first()?)?.name
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let stream = &mut self.get_mut().0;
        // If this fails, there may still be something to read, and the next write fails.
        let _ = Pin::new(&mut *stream).poll_flush(cx);
        match Pin::new(stream).poll_read(cx, buf) {
            // Many clients close their socket without saying so by TLS first. All protocols here notice when a message is cut off.
            Poll::Ready(Err(e)) if e.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => read.map_err(explain),
        }
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().0).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_shutdown(cx)
    }
}
