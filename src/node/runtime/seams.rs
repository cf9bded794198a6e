//! Clocks, randomness and the admin token file. A node must reach them only through these types, so that tests can
//! replace them.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::time::{ClockId, clock_gettime};

use starling_protocol::bearer::AdminToken;
use starling_storage::BoxFuture;

/// The clocks of a machine. Timers are tokio's.
pub trait Clock: Send + Sync + 'static {
    /// Wall time, in milliseconds since 1970. It can be wrong, and can jump at any moment. Use it for ordering only
    /// where the last write wins, and use `LocalTime` for ages.
    fn wall_ms(&self) -> u64;

    /// Monotonic time since an arbitrary point. Unlike timers and tokio's `Instant`, it advances while the machine is
    /// suspended.
    fn steady(&self) -> Duration;

    /// The processor time that all threads of the process have used. A simulated process uses none.
    fn processor_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// The file with a node's admin token, which gives the machine's administrator all rights.
pub trait AdminFile: Send + Sync + 'static {
    fn token(&self) -> AdminToken;

    /// Whether this process created the token. If so, it can't have been revoked earlier.
    fn is_new(&self) -> bool;

    /// Replaces the token with a new one.
    ///
    /// # Errors
    /// An I/O error.
    fn renew(&self) -> BoxFuture<'_, std::io::Result<AdminToken>>;
}

/// The clock that advances while the machine is suspended. Systems without `Boottime` fall back to the monotonic clock,
/// which may not count suspended time.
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
        time_on(STEADY)
    }

    fn processor_time(&self) -> Duration {
        time_on(ClockId::ProcessCPUTime)
    }
}

fn time_on(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// The seeded generator that supplies all randomness of a node.
pub struct Randomness(Mutex<StdRng>);

impl Randomness {
    /// The same seed draws the same numbers.
    pub fn from_seed(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    /// Seeded by the operating system.
    ///
    /// # Errors
    /// The operating system provides no randomness.
    pub fn from_system() -> anyhow::Result<Self> {
        let rng = StdRng::try_from_rng(&mut rand::rngs::SysRng)?;
        Ok(Self(Mutex::new(rng)))
    }

    pub fn u64(&self) -> u64 {
        self.with(|rng| rng.next_u64())
    }

    pub fn u128(&self) -> u128 {
        self.with(|rng| rng.random())
    }

    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.with(|rng| rng.fill_bytes(&mut bytes));
        bytes
    }

    /// A separate generator for one part of the node.
    pub fn fork(&self) -> StdRng {
        StdRng::seed_from_u64(self.u64())
    }

    fn with<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.0.lock())
    }
}

impl fmt::Debug for Randomness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Randomness")
    }
}
