//! Looks up the addresses of peers.
//!
//! A look-up may take seconds, for instance 5 s for each dead server in `resolv.conf`. It blocks a thread and can't be
//! cancelled. So each name has one look-up at a time, and all callers share it. Look-ups run on their own threads, and
//! the process exits without waiting for them. Each attempt to connect looks the name up again, because the peer may
//! have moved. If that look-up is slow, the attempt uses the addresses found last.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::address::PeerAddress;

/// The limit on concurrent look-ups. Further look-ups wait for a thread.
const MAX_THREADS: usize = 64;

/// How long to wait for a new look-up before using the addresses found last. A working resolver always
/// answers within this time.
const HEAD_START: Duration = Duration::from_millis(100);

/// A look-up that takes longer is worth a line in the log.
const SLOW: Duration = Duration::from_secs(1);

/// How soon a failed look-up is repeated while a connection to the old address is open.
const SEEK_AGAIN: Duration = Duration::from_secs(1);

/// Finds the addresses of a host. Blocks.
pub(super) type Resolve = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// The registry of host names in use. Clones share it.
#[derive(Clone)]
pub(super) struct Names(Arc<SharedName>);

struct SharedName {
    resolve: Box<Resolve>,
    /// An entry expires when no peer uses the name and no look-up is running.
    known: Mutex<HashMap<String, Weak<Name>>>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Arc<Name>>,
    threads: usize,
}

/// One host.
pub(super) struct Name {
    host: String,
    state: watch::Sender<NameState>,
}

#[derive(Clone, Default)]
struct NameState {
    /// The addresses from the last look-up that succeeded.
    last: Option<Arc<[IpAddr]>>,
    /// Why the last look-up failed, if it did.
    failure: Option<Arc<io::Error>>,
    /// The number of finished look-ups.
    ended: u64,
    /// A look-up runs, or waits for a thread.
    is_sought: bool,
    /// The last look-up was slow.
    is_slow: bool,
}

impl Names {
    /// Uses the system's resolver.
    pub(super) fn of_system() -> Self {
        Self::new(|host| {
            (host, 0).to_socket_addrs().map(|found| found.map(|address| address.ip()).collect())
        })
    }

    pub(super) fn new(
        resolve: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(SharedName {
            resolve: Box::new(resolve),
            known: Mutex::default(),
            queue: Mutex::default(),
        }))
    }

    /// Converts `address` to a `Place`. An IP address needs no look-up. Addresses with the same host name share their
    /// look-ups.
    pub(super) fn place(&self, address: &PeerAddress) -> Place {
        if let Ok(socket) = address.as_str().parse() {
            return Place::Fixed(socket);
        }
        let (host, port) = address.host_and_port();
        let mut known = self.0.known.lock();
        let name = known.get(host).and_then(Weak::upgrade).unwrap_or_else(|| {
            known.retain(|_, name| name.strong_count() > 0);
            let name = Arc::new(Name { host: host.into(), state: watch::Sender::default() });
            known.insert(host.into(), Arc::downgrade(&name));
            name
        });
        Place::Named { names: self.clone(), name, port }
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

impl SharedName {
    /// Starts a look-up of a name, or joins the one in progress.
    fn seek(self: &Arc<Self>, name: &Arc<Name>, port: u16) -> Lookup {
        let mut is_new = false;
        let mut ended = 0;
        name.state.send_if_modified(|state| {
            is_new = !std::mem::replace(&mut state.is_sought, true);
            ended = state.ended;
            false
        });
        if is_new {
            let mut queue = self.queue.lock();
            queue.waiting.push_back(Arc::clone(name));
            let starts = queue.threads < MAX_THREADS;
            queue.threads += usize::from(starts);
            drop(queue);
            if starts {
                self.start_thread();
            }
        }
        Lookup { names: Arc::clone(self), name: Arc::clone(name), ended, port }
    }

    fn start_thread(self: &Arc<Self>) {
        let shared = Arc::clone(self);
        let thread = std::thread::Builder::new().name("names".into());
        let Err(error) = thread.spawn(move || shared.work()) else { return };
        let mut queue = self.queue.lock();
        queue.threads -= 1;
        // Any remaining threads will work through the queue.
        let left =
            if queue.threads == 0 { std::mem::take(&mut queue.waiting) } else { VecDeque::new() };
        drop(queue);
        for name in left {
            name.end(Err(io::Error::new(error.kind(), "no thread to look it up")), false);
        }
    }

    /// Looks up names until the queue is empty.
    fn work(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some(name) = queue.waiting.pop_front() else {
                queue.threads -= 1;
                return;
            };
            drop(queue);
            let begun = Instant::now();
            let found = (self.resolve)(&name.host);
            name.end(found, begun.elapsed() > SLOW);
        }
    }
}

impl Name {
    fn end(&self, found: io::Result<Vec<IpAddr>>, is_slow: bool) {
        let found = found.and_then(|found| match found.is_empty() {
            false => Ok(found.into()),
            true => Err(io::Error::new(io::ErrorKind::NotFound, "it has no address")),
        });
        self.state.send_modify(|state| {
            if is_slow && !state.is_slow {
                tracing::warn!(host = self.host, "looking up a peer's name takes seconds");
            }
            state.ended += 1;
            state.is_sought = false;
            state.is_slow = is_slow;
            state.failure = match found {
                Ok(found) => {
                    state.last = Some(found);
                    None
                }
                Err(error) => Some(Arc::new(error)),
            };
        });
    }
}

/// A look-up that runs or has ended.
pub(super) struct Lookup {
    names: Arc<SharedName>,
    name: Arc<Name>,
    /// How many look-ups of the name had ended when this one began.
    ended: u64,
    port: u16,
}

impl Lookup {
    /// Waits for the look-up. A successful result has at least one address.
    pub(super) async fn outcome(&self) -> io::Result<Vec<SocketAddr>> {
        let ended = self.ended;
        let mut state = self.name.state.subscribe();
        let state = state.wait_for(|state| state.ended > ended).await;
        let state = state.map_err(|_| io::Error::other("the name is no longer in use"))?;
        match (&state.failure, &state.last) {
            (None, Some(found)) => Ok(sockets(found, self.port)),
            (Some(error), _) => Err(io::Error::new(error.kind(), Arc::clone(error))),
            (None, None) => unreachable!("a look-up ends with addresses or an error"),
        }
    }

    /// Completes if the name resolves only to addresses outside `known`, which means that the peer has moved. Otherwise
    /// stays pending. A failed look-up is retried, because another peer may have the old address by now.
    pub(super) async fn leads_away_from(&mut self, known: &[SocketAddr]) -> Vec<SocketAddr> {
        loop {
            match self.outcome().await {
                Ok(found) if !found.iter().any(|address| known.contains(address)) => return found,
                Ok(_) => std::future::pending().await,
                Err(_) => sleep(SEEK_AGAIN).await,
            }
            *self = self.names.seek(&self.name, self.port);
        }
    }
}

/// A peer's location: a socket address, or a name to resolve.
pub(super) enum Place {
    Fixed(SocketAddr),
    Named { names: Names, name: Arc<Name>, port: u16 },
}

pub(super) enum FoundAddresses {
    /// Current addresses.
    Now(Vec<SocketAddr>),
    /// Cached addresses, and the look-up that will show whether the peer has moved.
    Before(Vec<SocketAddr>, Lookup),
}

impl Place {
    /// Returns the addresses to connect to. Waits at most [`HEAD_START`] if addresses are cached, otherwise for the
    /// whole look-up.
    ///
    /// # Errors
    /// The look-up failed and no addresses are cached.
    pub(super) async fn find(&self) -> io::Result<FoundAddresses> {
        let (names, name, port) = match self {
            Self::Fixed(socket) => return Ok(FoundAddresses::Now(vec![*socket])),
            Self::Named { names, name, port } => (names, name, *port),
        };
        let last = name.state.borrow().last.as_ref().map(|last| sockets(last, port));
        let lookup = names.0.seek(name, port);
        let Some(last) = last else { return lookup.outcome().await.map(FoundAddresses::Now) };
        match timeout(HEAD_START, lookup.outcome()).await {
            Ok(Ok(found)) => Ok(FoundAddresses::Now(found)),
            Ok(Err(error)) => {
                tracing::debug!(host = name.host, %error, "a name is not found any more");
                Ok(FoundAddresses::Before(last, lookup))
            }
            Err(_) => Ok(FoundAddresses::Before(last, lookup)),
        }
    }

    /// Whether a look-up is running and no addresses are cached.
    pub(super) fn is_sought(&self) -> bool {
        match self {
            Self::Fixed(_) => false,
            Self::Named { name, .. } => {
                let state = name.state.borrow();
                state.last.is_none() && state.is_sought
            }
        }
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(socket) => write!(f, "{socket}"),
            Self::Named { name, port, .. } => write!(f, "{}:{port}", name.host),
        }
    }
}

/// The same port at each address.
fn sockets(found: &[IpAddr], port: u16) -> Vec<SocketAddr> {
    found.iter().map(|address| SocketAddr::new(*address, port)).collect()
}
