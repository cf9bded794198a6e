//! One connection that is kept alive, with one request at a time.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::access::Access;
use super::answer::{Layout, Response};
use starling_tls::Stream;

/// Fits a response with a 1 KiB value. The buffer grows as needed.
const BUFFER_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    buffer: BytesMut,
    is_over: bool,
}

impl Connection {
    /// Connects without TLS.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn open(address: SocketAddr) -> io::Result<Self> {
        Self::open_with(&Access::default(), address).await
    }

    /// Connects with the TLS settings in `access`.
    ///
    /// # Errors
    /// See [`Access::connect`].
    pub async fn open_with(access: &Access, address: SocketAddr) -> io::Result<Self> {
        let stream = access.connect(address).await?;
        Ok(Self { stream, buffer: BytesMut::with_capacity(BUFFER_BYTES), is_over: false })
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// An I/O error, or a truncated or malformed response. The connection is unusable afterwards.
    pub async fn exchange(&mut self, request: &[u8]) -> io::Result<Response<'_>> {
        self.is_over = true;
        self.stream.write_all(request).await?;
        if self.stream.keeps_bytes_back() {
            self.stream.flush().await?;
        }
        self.buffer.clear();
        let layout = loop {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // Nearly every response arrives in one read, so parsing is seldom repeated.
            if let Some(layout) = Layout::parse(&self.buffer)? {
                self.read_to(layout.body.end).await?;
                break layout;
            }
        };
        self.is_over = layout.is_last;
        Ok(layout.of(&self.buffer))
    }

    async fn read_to(&mut self, end: usize) -> io::Result<()> {
        self.buffer.reserve(end.saturating_sub(self.buffer.len()));
        while self.buffer.len() < end {
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Whether the connection is unusable: it broke, a request was cancelled midway, or the server is closing it.
    pub fn is_over(&self) -> bool {
        self.is_over
    }
}
