//! Closes a connection once its peer is no longer trusted, for example because the peer's certificate was revoked. In
//! the opposite case, where the peer rejects this side's certificate, read errors state the peer's reason.

use super::tls_rejection::TlsRejection;
use std::future::Future;
use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that fails all reads and writes once its peer is no longer trusted.
pub struct RevocableStream<S> {
    stream: S,
    revocation: Pin<Box<dyn Future<Output = String> + Send>>,
    revocation_reason: Option<String>,
}

impl<S> RevocableStream<S> {
    /// Wraps `stream`. When the future `revocation` resolves, all further reads and writes fail with the reason that it
    /// returns.
    pub fn new(stream: S, revocation: impl Future<Output = String> + Send + 'static) -> Self {
        Self { stream, revocation: Box::pin(revocation), revocation_reason: None }
    }

    fn check_not_revoked(&mut self, cx: &mut Context<'_>) -> Result<()> {
        if self.revocation_reason.is_none()
            && let Poll::Ready(reason) = self.revocation.as_mut().poll(cx)
        {
            self.revocation_reason = Some(reason);
        }
        match &self.revocation_reason {
            Some(reason) => {
                let reason = TlsRejection::Shown(reason.clone());
                Err(Error::new(ErrorKind::PermissionDenied, reason))
            }
            None => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RevocableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        self.check_not_revoked(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer).map_err(TlsRejection::told)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RevocableStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.check_not_revoked(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.check_not_revoked(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn after_revocation_reads_and_writes_fail_including_pending_ones() {
        let (here, mut there) = duplex(64);
        let (say, said) = oneshot::channel::<String>();
        let mut revocable = RevocableStream::new(here, async { said.await.unwrap() });
        revocable.write_all(b"before").await.unwrap();
        let mut read = [0; 6];
        there.read_exact(&mut read).await.unwrap();
        there.write_all(&read).await.unwrap();
        revocable.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"before");

        let saying = async {
            tokio::task::yield_now().await;
            say.send("its certificate is revoked".into()).unwrap();
        };
        let (waited, ()) = tokio::join!(revocable.read_u8(), saying);
        let reason = waited.unwrap_err();
        assert_eq!(reason.to_string(), "TLS: its certificate is revoked");
        there.write_all(b"x").await.unwrap();
        assert_eq!(revocable.read_u8().await.unwrap_err().kind(), ErrorKind::PermissionDenied);
        let written = revocable.write_all(b"after").await;
        assert_eq!(written.unwrap_err().kind(), ErrorKind::PermissionDenied);
        drop(revocable);
        let mut rest = Vec::new();
        there.read_to_end(&mut rest).await.unwrap();
        assert!(rest.is_empty(), "{rest:?}");
    }
}
