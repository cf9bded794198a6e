//! Requests to etcd in its own protocol, gRPC. The two messages are encoded by hand, and responses are not decoded, so
//! that the generator takes little processor time from the store.

use anyhow::ensure;
use bytes::{BufMut as _, Bytes};
use h2::client::SendRequest;
use tokio::net::TcpStream;

use super::VALUE_BYTES;

/// The windows of HTTP/2 are so large that no request waits for them.
const WINDOW_BYTES: u32 = 16 << 20;

pub(super) async fn connect(socket: TcpStream) -> anyhow::Result<SendRequest<Bytes>> {
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(WINDOW_BYTES).initial_window_size(WINDOW_BYTES);
    let (node, connection) = builder.handshake(socket).await?;
    tokio::spawn(connection);
    Ok(node)
}

/// Writes a value, or reads the key linearizably.
pub(super) async fn call(
    node: &mut SendRequest<Bytes>,
    key: &str,
    value: Option<&[u8]>,
) -> anyhow::Result<()> {
    let uri = match value {
        Some(_) => "http://127.0.0.1/etcdserverpb.KV/Put",
        None => "http://127.0.0.1/etcdserverpb.KV/Range",
    };
    let request = http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    std::future::poll_fn(|context| node.poll_ready(context)).await?;
    let (response, mut stream) = node.send_request(request.body(())?, false)?;
    stream.send_data(message(key, value), true)?;
    let mut body = response.await?.into_body();
    let mut bytes = 0;
    while let Some(data) = body.data().await {
        let length = data?.len();
        body.flow_control().release_capacity(length)?;
        bytes += length;
    }
    let trailers = body.trailers().await?.unwrap_or_default();
    ensure!(
        trailers.get("grpc-status").is_some_and(|it| it == "0"),
        "a request failed: {trailers:?}"
    );
    ensure!(value.is_some() || bytes > VALUE_BYTES, "a read found no value");
    Ok(())
}

/// A `PutRequest` or a `RangeRequest` in a gRPC frame. In both, the key is field 1. The value is field 2.
fn message(key: &str, value: Option<&[u8]>) -> Bytes {
    let mut fields = [&[0x0a, key.len() as u8], key.as_bytes()].concat();
    if let Some(value) = value {
        fields.extend([0x12, 0x80 | (value.len() % 128) as u8, (value.len() / 128) as u8]);
        fields.extend_from_slice(value);
    }
    let mut frame = vec![0];
    frame.put_u32(fields.len() as u32);
    frame.extend_from_slice(&fields);
    frame.into()
}
