//! One tenant's usage of this node, measured against its limits.

use std::time::Duration;

use tokio::time::Instant;

use starling_types::{Limit, Limits};

const RATES: [Limit; 2] = [Limit::RequestsPerSecond, Limit::BytesPerSecond];

/// A tenant counts as crowded for this long after `requests_at_once` has refused a request. Each slow transfer checks
/// at least once in this time.
const CROWDED_FOR: Duration = Duration::from_secs(1);

/// The amounts charged against `requests_per_second` and `bytes_per_second`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestCost {
    pub requests: u64,
    pub bytes: u64,
}

#[derive(Debug)]
pub(super) struct TenantAccount {
    pub limits: Limits,
    /// The remaining allowance for each of [`RATES`], as in a token bucket. It may go negative, because otherwise a
    /// value larger than one second's allowance could never pass.
    balances: [f64; 2],
    refilled: Instant,
    pub open_requests: u64,
    /// When `requests_at_once` last refused a request.
    crowded_at: Option<Instant>,
}

impl TenantAccount {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            limits: Limits::default(),
            balances: [f64::INFINITY; 2],
            refilled: now,
            open_requests: 0,
            crowded_at: None,
        }
    }

    /// Lets each balance grow by its rate, up to one second's worth.
    pub(super) fn refill(&mut self, limits: Limits, now: Instant) {
        let seconds = now.saturating_duration_since(self.refilled).as_secs_f64();
        for (balance, limit) in self.balances.iter_mut().zip(RATES) {
            let grown = |rate: u64| (*balance + seconds * rate as f64).min(rate as f64);
            *balance = limits.get(limit).map_or(f64::INFINITY, grown);
        }
        self.limits = limits;
        self.refilled = now;
    }

    pub(super) fn charge(&mut self, cost: RequestCost) {
        self.balances[0] -= cost.requests as f64;
        self.balances[1] -= cost.bytes as f64;
    }

    /// The exhausted rate limit, and the time until it allows requests again. If both are exhausted, returns the one
    /// with the longer wait. `None` if neither is.
    pub(super) fn debt(&self) -> Option<(Limit, Duration)> {
        let spent = RATES.into_iter().zip(self.balances).filter(|(_, balance)| *balance <= 0.0);
        let time = |(limit, balance): (Limit, f64)| {
            Some((limit, Duration::from_secs_f64(balance.abs() / self.limits.get(limit)? as f64)))
        };
        spent.filter_map(time).max_by_key(|(_, time)| *time)
    }

    /// Like [`Self::debt`], but a request is not refused for a debt of up to `own_bytes`.
    pub(super) fn debt_beyond(&self, own_bytes: u64) -> Option<(Limit, Duration)> {
        let (limit, wait) = self.debt()?;
        if self.balances[1] + own_bytes as f64 <= 0.0 {
            return Some((limit, wait));
        }
        (self.balances[0] <= 0.0).then_some((Limit::RequestsPerSecond, wait))
    }

    /// Checks `requests_at_once` for one more request. If all places are taken, slow transfers have to give way.
    pub(super) fn refuse_place(&mut self, now: Instant) -> Option<(Limit, Duration)> {
        self.limits.get(Limit::RequestsAtOnce).filter(|most| self.open_requests >= *most)?;
        self.crowded_at = Some(now);
        Some((Limit::RequestsAtOnce, Duration::ZERO))
    }

    pub(super) fn is_crowded(&self, now: Instant) -> bool {
        self.crowded_at.is_some_and(|at| now < at + CROWDED_FOR)
    }

    /// Whether the account equals a new one, so that it can be removed.
    pub(super) fn is_idle(&mut self, now: Instant) -> bool {
        self.refill(self.limits, now);
        let is_full =
            |(limit, balance)| self.limits.get(limit).is_none_or(|rate| balance >= rate as f64);
        self.open_requests == 0 && RATES.into_iter().zip(self.balances).all(is_full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(limit: Limit, value: u64) -> Limits {
        let mut limits = Limits::default();
        limits.set(limit, value.try_into().ok());
        limits
    }

    #[test]
    fn the_burst_is_one_second_of_the_rate_after_any_pause() {
        let limits = only(Limit::RequestsPerSecond, 100);
        let start = Instant::now();
        let mut account = TenantAccount::new(start);
        let mut admitted = 0;
        account.refill(limits, start);
        for ms in 60_000..70_000 {
            account.refill(limits, start + Duration::from_millis(ms));
            while account.debt().is_none() {
                account.charge(RequestCost { requests: 1, bytes: 1 << 30 });
                admitted += 1;
            }
        }
        assert_eq!(admitted, 1_100);
    }

    #[test]
    fn a_value_above_the_rate_passes_and_a_higher_limit_shortens_its_debt() {
        let limit = Limit::BytesPerSecond;
        let now = Instant::now();
        let mut account = TenantAccount::new(now);
        account.refill(only(limit, 10), now);
        assert_eq!(account.debt(), None);
        account.charge(RequestCost { requests: 1, bytes: 1_010 });
        assert_eq!(account.debt(), Some((limit, Duration::from_secs(100))));
        account.refill(only(limit, 1_000), now);
        assert_eq!(account.debt(), Some((limit, Duration::from_secs(1))));
        assert!(!account.is_idle(now + Duration::from_secs(1)));
        assert!(account.is_idle(now + Duration::from_secs(2)));
    }
}
