//! An upload or a download under limits: it is charged for its bytes, and it gives up its place if it is slow.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Metered, RequestCost, Tenant, TenantAccounts};
use crate::request::allowance::next_look;

/// The minimum time for a transfer. A shorter `timeout` is meant for the replicas, and would end healthy transfers.
const SHORTEST: Duration = Duration::from_secs(1);

/// Connects a transfer to the accounts in which its request has places. It holds no place itself.
#[derive(Clone, Debug)]
pub(crate) struct TransferMeter {
    accounts: Arc<Mutex<TenantAccounts>>,
    tenants: Vec<Tenant>,
    until: Instant,
}

impl TransferMeter {
    /// The meter of a transfer that begins now; `None` if no limit concerns the request.
    pub(crate) fn new(metered: &Metered, timeout: Duration) -> Option<Self> {
        Some(Self {
            accounts: Arc::clone(&metered.places.first()?.accounts),
            tenants: metered.places.iter().map(|place| place.tenant.clone()).collect(),
            until: Instant::now() + timeout.max(SHORTEST),
        })
    }

    /// Charges bytes that were received.
    pub(crate) fn charge(&self, bytes: usize) {
        let mut accounts = self.accounts.lock();
        let now = Instant::now();
        for tenant in &self.tenants {
            if let Some(account) = accounts.0.get_mut(tenant) {
                account.refill(account.limits, now);
                account.charge(RequestCost { requests: 0, bytes: bytes as u64 });
            }
        }
    }

    /// Returns the time at which to call this again. A time in the past means that the transfer must be aborted.
    pub(crate) fn look_at(&self) -> Instant {
        next_look(self.until, || {
            let accounts = self.accounts.lock();
            let now = Instant::now();
            let mut own = self.tenants.iter().filter_map(|tenant| accounts.0.get(tenant));
            own.any(|account| account.is_crowded(now))
        })
    }
}
