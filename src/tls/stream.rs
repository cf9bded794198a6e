//! A connection's byte stream, with or without TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use super::newcomers::Newcomer;

/// The first byte of a TLS handshake (its record type). No HTTP method begins with this byte.
const HANDSHAKE: u8 = 22;

/// The protocol of a new connection, judged by its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    Tls,
    Plain,
    /// The connection was closed before any data arrived.
    Nothing,
}

/// Peeks at the first byte of a connection, waiting for it if necessary.
///
/// # Errors
/// The connection broke.
pub async fn opening(stream: &TcpStream) -> io::Result<Opening> {
    let mut first = [0];
    Ok(match stream.peek(&mut first).await? {
        0 => Opening::Nothing,
        _ if first == [HANDSHAKE] => Opening::Tls,
        _ => Opening::Plain,
    })
}

/// An incoming connection with TLS.
pub(super) type Secured = server::TlsStream<Heard>;

/// A socket that records when data arrives, while its connection is a newcomer.
#[derive(Debug)]
pub struct Heard {
    stream: TcpStream,
    newcomer: Option<Newcomer>,
}

impl Heard {
    pub(super) fn new(stream: TcpStream, newcomer: Option<Newcomer>) -> Self {
        Self { stream, newcomer }
    }

    /// Marks the connection as identified, so that it can no longer be evicted.
    pub(super) fn settle(&mut self) {
        self.newcomer = None;
    }
}

impl AsyncRead for Heard {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Some(newcomer) = self.newcomer.as_ref().filter(|_| buf.filled().len() > before) {
            newcomer.is_heard();
        }
        read
    }
}

impl AsyncWrite for Heard {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An incoming or outgoing connection, with or without TLS.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// Outgoing, with TLS.
    Dialled(Box<client::TlsStream<TcpStream>>),
    /// Incoming, with TLS.
    Accepted(Box<Secured>),
}

impl Stream {
    /// The other side's address.
    ///
    /// # Errors
    /// The system call failed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Plain(stream) => stream.peer_addr(),
            Self::Dialled(stream) => stream.get_ref().0.peer_addr(),
            Self::Accepted(stream) => stream.get_ref().0.stream.peer_addr(),
        }
    }

    /// Waits until data may be readable. Most polls find no data, and asking the socket is faster than asking rustls.
    fn poll_arrived(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (socket, is_read) = match self {
            Self::Plain(_) => return Poll::Ready(Ok(())),
            Self::Dialled(stream) => {
                let (socket, session) = stream.get_ref();
                (socket, session.wants_read())
            }
            Self::Accepted(stream) => {
                let (socket, session) = stream.get_ref();
                (&socket.stream, session.wants_read())
            }
        };
        if is_read { socket.poll_read_ready(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Whether writes may be buffered until a flush.
    pub const fn keeps_bytes_back(&self) -> bool {
        !matches!(self, Self::Plain(_))
    }
}

/// Reads at most one TLS record. A direct read would try to fill the whole buffer, which costs an extra socket read
/// after nearly every message.
fn read_record(
    stream: &mut (impl AsyncBufRead + Unpin),
    cx: &mut Context<'_>,
    buf: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let mut stream = Pin::new(stream);
    let came = ready!(stream.as_mut().poll_fill_buf(cx))?;
    let len = came.len().min(buf.remaining());
    buf.put_slice(&came[..len]);
    stream.consume(len);
    Poll::Ready(Ok(()))
}

/// Forwards a method call to the underlying stream.
macro_rules! on_each {
    ($stream:expr, $method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Dialled(stream) => Pin::new(&mut **stream).$method($($argument),*),
            Stream::Accepted(stream) => Pin::new(&mut **stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_arrived(cx))?;
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Dialled(stream) => read_record(&mut **stream, cx, buf),
            Self::Accepted(stream) => read_record(&mut **stream, cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        on_each!(self, poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        on_each!(self, poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_each!(self, poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_each!(self, poll_shutdown(cx))
    }
}
