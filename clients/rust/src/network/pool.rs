//! The connection pool: limits the number of connections, and reuses idle ones.

use std::process;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use tokio::runtime::{Handle, Id};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::address::Address;
use super::connection::{Broken, Connection};
use super::connector::Connector;
use crate::{Answer, Silence};

pub(crate) const MOST_CONNECTIONS: usize = 32;

/// Nodes close idle connections after 75 s. The client stops using them earlier, to avoid a race with that close.
const LONGEST_IDLE: Duration = Duration::from_secs(60);

struct Idle {
    connection: Connection,
    to: Address,
    since: Instant,
    /// The socket works only in this runtime.
    runtime: Id,
}

pub(crate) struct Pool {
    connector: Arc<Connector>,
    slots: Semaphore,
    idle: Mutex<Kept>,
}

struct Kept {
    /// The most recently used connection is last.
    connections: Vec<Idle>,
    /// The id of the owning process, to detect a fork.
    process: u32,
}

impl Pool {
    /// The pool for requests that a node responds to at once.
    pub(crate) fn for_calls(connector: Arc<Connector>) -> Self {
        Self::new(connector, MOST_CONNECTIONS)
    }

    /// The pool for long polls. The client does not limit how many run at once, though the nodes do.
    pub(crate) fn for_waits(connector: Arc<Connector>) -> Self {
        Self::new(connector, Semaphore::MAX_PERMITS)
    }

    fn new(connector: Arc<Connector>, most_busy: usize) -> Self {
        let slots = Semaphore::new(most_busy);
        let idle = Kept { connections: Vec::new(), process: process::id() };
        Self { connector, slots, idle: Mutex::new(idle) }
    }

    /// Waits for a free connection slot. Returns `None` on timeout.
    pub(crate) async fn slot(&self, until: Instant) -> Option<SemaphorePermit<'_>> {
        timeout_at(until, self.slots.acquire()).await.ok()?.ok()
    }

    /// Sends a request to one node, and reads the whole response.
    pub(crate) async fn exchange(
        &self,
        _slot: &SemaphorePermit<'_>,
        to: &Address,
        request: Request<Full<Bytes>>,
        until: Instant,
    ) -> Result<Answer, Broken> {
        while let Some(connection) = self.take(to) {
            // Let the runtime poll the sockets, to notice if the node has closed the connection.
            tokio::task::yield_now().await;
            match self.send(connection, to, request.clone(), until).await {
                // The connection was closed while idle, which is not a failure of the node.
                Err(Broken { was_sent: false, .. }) => {}
                ended => return ended,
            }
        }
        self.make_room();
        let opening = async { Connection::new(self.connector.connect(to).await?).await };
        let opened = timeout_at(until, opening).await.unwrap_or_else(|_| Err(Silence::late(false)));
        let connection = opened.map_err(|silence| Broken { silence, was_sent: false })?;
        self.send(connection, to, request, until).await
    }

    async fn send(
        &self,
        mut connection: Connection,
        to: &Address,
        request: Request<Full<Bytes>>,
        until: Instant,
    ) -> Result<Answer, Broken> {
        match timeout_at(until, connection.exchange(request)).await {
            Ok(Ok(answer)) => {
                self.keep(connection, to);
                Ok(answer)
            }
            Ok(Err(broken)) => Err(broken),
            Err(_) => Err(Broken { silence: Silence::late(true), was_sent: true }),
        }
    }

    fn idle(&self) -> MutexGuard<'_, Kept> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let process = process::id();
        if idle.process != process {
            // This is a forked child. Closing the connections here would disturb the parent's runtime.
            std::mem::forget(std::mem::take(&mut idle.connections));
            idle.process = process;
        }
        idle
    }

    /// An idle connection to that node.
    fn take(&self, to: &Address) -> Option<Connection> {
        let runtime = Handle::current().id();
        let idle = &mut self.idle().connections;
        idle.retain(|one| one.since.elapsed() < LONGEST_IDLE);
        let at = idle.iter().rposition(|one| one.to == *to && one.runtime == runtime)?;
        Some(idle.remove(at).connection)
    }

    /// Keeps a connection for the next request, if it can take one.
    fn keep(&self, connection: Connection, to: &Address) {
        if connection.is_open() {
            let since = Instant::now();
            let runtime = Handle::current().id();
            let idle = &mut self.idle().connections;
            if idle.len() == MOST_CONNECTIONS {
                idle.remove(0);
            }
            idle.push(Idle { connection, to: to.clone(), since, runtime });
        }
    }

    /// Closes the oldest idle connections if a new one would exceed the limit.
    fn make_room(&self) {
        let idle = &mut self.idle().connections;
        let too_many = idle.len().saturating_sub(self.slots.available_permits());
        idle.drain(..too_many);
    }
}
