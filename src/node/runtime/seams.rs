//! Clocks, randomness and a file: what a node must not take from its surroundings directly.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::time::{ClockId, clock_gettime};

use starling_protocol::bearer::AdminToken;
use starling_storage::BoxFuture;

/// The clocks of a machine. Timers are tokio's.
pub trait Clock: Send + Sync + 'static {
    /// Wall time, in milliseconds since 1970. It can be wrong, and be set at any moment. Only `lww`
    /// orders by it, and `LocalTime` tells how old something is.
    fn wall_ms(&self) -> u64;

    /// The time since some moment in the past. Nobody sets this clock, and it goes on while the
    /// machine is suspended, which timers and tokio's `Instant` don't.
    fn steady(&self) -> Duration;
}

/// Where a node keeps the token with all rights for whoever administers its machine.
pub trait AdminFile: Send + Sync + 'static {
    /// The present token.
    fn token(&self) -> AdminToken;

    /// Whether this process made it, so that nobody can have revoked it before.
    fn is_new(&self) -> bool;

    /// Puts a new one in its place.
    ///
    /// # Errors
    /// What the system says.
    fn renew(&self) -> BoxFuture<'_, std::io::Result<AdminToken>>;
}

/// The clock that goes on while the machine is suspended. Systems without a clock of that name use
/// their monotonic one, which goes on too on some of them.
#[cfg(any(target_os = "linux", target_os = "android"))]
const STEADY: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const STEADY: ClockId = ClockId::Monotonic;

/// The machine's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the clock")]
    fn wall_ms(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
    }

    fn steady(&self) -> Duration {
        let now = clock_gettime(STEADY);
        Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
    }
}

/// One seeded generator for all that a node draws.
pub struct Randomness(Mutex<StdRng>);

impl Randomness {
    /// The same seed draws the same numbers.
    pub fn from_seed(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    /// Seeded by the operating system.
    ///
    /// # Errors
    /// That of the operating system, which has no randomness to give.
    pub fn from_system() -> anyhow::Result<Self> {
        let rng = StdRng::try_from_rng(&mut rand::rngs::SysRng)?;
        Ok(Self(Mutex::new(rng)))
    }

    /// A number below 2^64.
    pub fn u64(&self) -> u64 {
        self.with(|rng| rng.next_u64())
    }

    /// A number below 2^128.
    pub fn u128(&self) -> u128 {
        self.with(|rng| rng.random())
    }

    /// So many random bytes.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.with(|rng| rng.fill_bytes(&mut bytes));
        bytes
    }

    /// A generator of its own for one part of the node.
    pub fn fork(&self) -> StdRng {
        StdRng::seed_from_u64(self.u64())
    }

    fn with<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl fmt::Debug for Randomness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Randomness")
    }
}
