//! Resource limits of the client port.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct HttpLimits {
    /// The largest value.
    pub max_value_bytes: usize,
    /// Connections at once; more are answered with 503.
    pub max_connections: usize,
    /// Requests in flight at once while the node is not overloaded; more are answered with 429.
    pub max_requests: usize,
    /// How many requests may wait for changes at the same time; more are answered with 429.
    pub max_watchers: usize,
    /// The total time for receiving a request's headers; also how long a new connection may be silent.
    pub header_timeout: Duration,
    /// How long the transfer of a request or response body may stall.
    pub body_timeout: Duration,
    /// How long a connection may be idle between two requests.
    pub idle_timeout: Duration,
    /// The minimum transfer rate of a large value while others wait for its memory.
    pub least_bytes_per_second: u32,
    /// How long open connections can still send a request when the server stops.
    pub last_requests: Duration,
    /// Key requests that take this long are logged. Zero disables the log.
    pub slow_request: Duration,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            max_value_bytes: 8 * 1024 * 1024,
            max_connections: 4_096,
            max_requests: 1_024,
            max_watchers: 2_048,
            header_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            least_bytes_per_second: 256 << 10,
            last_requests: Duration::ZERO,
            slow_request: Duration::ZERO,
        }
    }
}
