//! Requests to Starling. They are written by hand, and only their status and length are parsed, so that the generator
//! takes little processor time from the store.

use std::io::Write as _;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub(super) struct BucketConnection {
    socket: TcpStream,
    bucket: String,
    buffer: Vec<u8>,
}

impl BucketConnection {
    pub(super) fn new(socket: TcpStream, bucket: &str) -> Self {
        Self { socket, bucket: bucket.to_owned(), buffer: Vec::with_capacity(8 << 10) }
    }

    /// Writes a value, or reads the key.
    pub(super) async fn call(
        &mut self,
        key: &str,
        value: Option<&[u8]>,
        idempotency_key: Option<u128>,
    ) -> anyhow::Result<()> {
        let Self { socket, bucket, buffer } = self;
        let method = if value.is_some() { "PUT" } else { "GET" };
        buffer.clear();
        write!(buffer, "{method} /v1/kv/{bucket}/{key} HTTP/1.1\r\nHost: 127.0.0.1\r\n")?;
        if let Some(idempotency_key) = idempotency_key {
            write!(buffer, "Idempotency-Key: {idempotency_key:032x}\r\n")?;
        }
        let body = value.unwrap_or_default();
        write!(buffer, "Content-Length: {}\r\n\r\n", body.len())?;
        buffer.extend_from_slice(body);
        socket.write_all(buffer).await?;
        buffer.clear();
        while !is_whole(buffer)? {
            ensure!(socket.read_buf(buffer).await? > 0, "the node has closed the connection");
        }
        Ok(())
    }
}

/// Whether a response has arrived to its end. Fails if it is an error.
fn is_whole(response: &[u8]) -> anyhow::Result<bool> {
    let Some(end) = response.windows(4).position(|it| it == b"\r\n\r\n") else { return Ok(false) };
    let headers = std::str::from_utf8(&response[..end])?;
    ensure!(headers.starts_with("HTTP/1.1 20"), "a request failed: {headers}");
    if headers.starts_with("HTTP/1.1 204") {
        return Ok(true);
    }
    let length = headers.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length: usize = length.context("a response has no length")?.parse()?;
    Ok(response.len() >= end + 4 + length)
}
