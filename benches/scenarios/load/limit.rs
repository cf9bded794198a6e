//! Measures the machine's *limit*, the baseline of the benchmarks: the speed of an axum server that accepts and returns
//! 1 KiB, and stores nothing.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use axum::serve::ListenerExt;
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::generator::{Measured, measure};
use super::plan::{Mix, Plan, Row, Workload};

/// The measured limit for each row.
#[derive(Debug, Default)]
pub(crate) struct Limits(Vec<(Row, Measured)>);

impl Limits {
    /// Returns the limit for the row's request mix and number of connections.
    pub(crate) fn of(&self, row: &Row) -> Option<&Measured> {
        let is_same = |limit: &Row| {
            (limit.workload.mix, limit.connections) == (row.workload.mix, row.connections)
        };
        self.0.iter().find(|(limit, _)| is_same(limit)).map(|(_, measured)| measured)
    }

    /// Iterates in the order of measurement.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Row, &Measured)> {
        self.0.iter().map(|(row, measured)| (row, measured))
    }
}

/// Measures the limits that these rows are to be compared with.
///
/// # Errors
/// If the server can't start, or the generator can't reach it.
pub(crate) async fn measure_limits(rows: &[Row], plan: &Plan) -> anyhow::Result<Limits> {
    let server = Server::start()?;
    let mut limits = Limits::default();
    for row in rows.iter().map(limit_of) {
        if limits.of(&row).is_none() {
            let measured = measure(&row, &[server.address], plan).await?;
            limits.0.push((row, measured));
        }
    }
    Ok(limits)
}

fn limit_of(row: &Row) -> Row {
    let name = match row.workload.mix {
        Mix::Put => "limit: PUT",
        Mix::Get => "limit: GET",
        Mix::Half => "limit: half and half",
    };
    Row { workload: Workload { name, query: "", ..row.workload }, ..*row }
}

/// The server that stores nothing. It has its own threads, one per processor.
#[derive(Debug)]
pub(crate) struct Server {
    pub address: SocketAddr,
    runtime: Option<Runtime>,
}

impl Server {
    /// Starts the server on a free port.
    ///
    /// # Errors
    /// No free port, or no threads.
    pub(crate) fn start() -> anyhow::Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = Runtime::new().context("can't start the limit's threads")?;
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("it listens");
            let listener = listener.tap_io(|io| io.set_nodelay(true).expect("it is connected"));
            axum::serve(listener, router()).await
        });
        Ok(Self { address, runtime: Some(runtime) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // The server may be dropped in async code, which must not block. It has no pending work to wait for.
            runtime.shutdown_background();
        }
    }
}

fn router() -> Router {
    static VALUE: [u8; 1_024] = [0x5a; 1_024];
    let read = async || Bytes::from_static(&VALUE);
    let write = async |body: Bytes| {
        assert_eq!(body.len(), VALUE.len());
        StatusCode::NO_CONTENT
    };
    Router::new().route("/v1/kv/{bucket}/{*key}", get(read).put(write))
}
