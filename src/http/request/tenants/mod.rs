//! Keeps tokens and buckets within their limits (correctness, section 18). Both are called *tenants* here.

mod account;
mod hold_back;
mod transfer;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::account::RequestCost;
use self::account::TenantAccount;
use self::hold_back::HoldBack;
pub(crate) use self::transfer::TransferMeter;
use crate::message::answer::Answer;
use crate::message::error::{Code, Failure};
use crate::request::access::bucket_of;
use crate::request::app::{Call, Observer};
use crate::request::route::RouteKind;
use starling_node::memory::SMALL_BYTES;
use starling_node::operation::{Caller, Service};
use starling_protocol::causality::Content;
use starling_protocol::cluster::Holder;
use starling_types::{AuthMode, Bucket, Limit, Limits};

/// The size limit of a value's content type and encoding. Byte limits don't count them, so a tenant could otherwise
/// store data in them for free.
const MAX_TYPE_BYTES: usize = 512;

/// Idle accounts are removed whenever the number of accounts reaches a multiple of this.
const PRUNE_EVERY: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tenant {
    /// All tokens of one name.
    Token(Holder),
    Bucket(Bucket),
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(holder) => write!(f, "token {}", holder.name()),
            Self::Bucket(bucket) => write!(f, "bucket {bucket}"),
        }
    }
}

#[derive(Debug, Default)]
struct TenantAccounts(BTreeMap<Tenant, TenantAccount>);

impl TenantAccounts {
    /// A tenant's account as of now.
    fn of(&mut self, tenant: &Tenant, limits: Limits) -> &mut TenantAccount {
        let now = Instant::now();
        if self.0.len().is_multiple_of(PRUNE_EVERY) && !self.0.contains_key(tenant) {
            self.0.retain(|_, account| !account.is_idle(now));
        }
        let account = self.0.entry(tenant.clone()).or_insert_with(|| TenantAccount::new(now));
        account.refill(limits, now);
        account
    }
}

/// One of a tenant's `requests_at_once` slots. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct TenantPlace {
    accounts: Arc<Mutex<TenantAccounts>>,
    tenant: Tenant,
}

impl Drop for TenantPlace {
    fn drop(&mut self) {
        if let Some(account) = self.accounts.lock().0.get_mut(&self.tenant) {
            account.open_requests -= 1;
        }
    }
}

/// A request's state in the limiter: its `requests_at_once` slots, and any delay after a rejection.
#[derive(Debug, Default)]
pub(crate) struct Metered {
    places: Vec<TenantPlace>,
    /// When the response may be sent. Set if a limit rejected the request or one of its operations.
    held_until: Option<Instant>,
    /// Set once a batch is admitted, which charges its token one request. That charge also pays for the batch's first
    /// operation.
    is_prepaid: bool,
}

impl Metered {
    /// Whether any limit concerns the request.
    pub(crate) fn is_limited(&self) -> bool {
        self.held_until.is_some() || !self.places.is_empty()
    }

    /// Hands the request's concurrency slots to the response body, which frees them once it is sent. Then delays the
    /// response if a limit rejected the request. `timeout` limits a large download while others need its slots.
    pub(crate) async fn finish(self, answer: &mut Answer, timeout: Duration) {
        if answer.body().len() > SMALL_BYTES as u64
            && let Some(meter) = TransferMeter::new(&self, timeout)
        {
            answer.extensions_mut().insert(meter);
        }
        answer.body_mut().keep_places(self.places);
        if let Some(release) = self.held_until {
            sleep_until(release).await;
        }
    }
}

impl Call<'_> {
    /// The meter for the request's body; `None` if no limit concerns the request.
    pub(crate) fn upload_meter(&self) -> Option<TransferMeter> {
        self.may_be_limited.then(|| TransferMeter::new(&self.metered.lock(), self.timeout))?
    }
}

/// The accounts of all tenants on this node.
#[derive(Clone)]
pub(crate) struct Limiter {
    service: Arc<dyn Service>,
    observer: Arc<dyn Observer>,
    accounts: Arc<Mutex<TenantAccounts>>,
    hold_back: Arc<Mutex<HoldBack>>,
}

impl Limiter {
    pub(crate) fn new(service: &Arc<dyn Service>, observer: &Arc<dyn Observer>) -> Self {
        Self {
            service: Arc::clone(service),
            observer: Arc::clone(observer),
            accounts: Arc::default(),
            hold_back: Arc::default(),
        }
    }

    /// Checks the limits before the body is read, and charges one request. For a batch, only the token is checked here,
    /// because the buckets are named in the body.
    pub(crate) fn admit_request(
        &self,
        call: &mut Call<'_>,
        kind: RouteKind,
    ) -> Result<(), Failure> {
        let has_limits = |caller: &Caller| !caller.entry.grant.tenancy().limits.is_empty();
        call.may_be_limited = kind.is_for_data()
            && (call.caller.as_ref().is_some_and(has_limits) || self.service.has_limited_buckets());
        if !call.may_be_limited {
            return Ok(());
        }
        let bucket = bucket_of(call);
        self.admit(call, bucket.as_ref(), RequestCost { requests: 1, bytes: 0 }, 0)?;
        let stores = call.is_write() && matches!(call.head.method, Method::PUT | Method::POST);
        bucket.filter(|_| stores).map_or(Ok(()), |bucket| self.check_quota(&bucket))
    }

    /// Charges `cost` to the token and the bucket, or fails if either has reached a limit. A request takes one
    /// `requests_at_once` slot from each, however many operations it has.
    ///
    /// The bytes of `cost` are values in a batch. Only the bucket pays them, because the token has paid for the whole
    /// body. A debt of the token of up to `own_bytes` is ignored.
    pub(crate) fn admit(
        &self,
        call: &Call<'_>,
        bucket: Option<&Bucket>,
        cost: RequestCost,
        own_bytes: u64,
    ) -> Result<(), Failure> {
        let tenants = self.tenants(call.caller.as_ref(), bucket);
        if tenants.is_empty() {
            return Ok(());
        }
        let mut metered = call.metered.lock();
        let mut accounts = self.accounts.lock();
        let is_new = |metered: &Metered, tenant: &Tenant| {
            metered.places.iter().all(|it| it.tenant != *tenant)
        };
        let is_prepaid = metered.is_prepaid;
        let is_token = |tenant: &Tenant| matches!(tenant, Tenant::Token(_));
        let has_paid = |tenant: &Tenant| is_prepaid && is_token(tenant);
        for (tenant, limits) in tenants.iter().filter(|(tenant, _)| !has_paid(tenant)) {
            let account = accounts.of(tenant, *limits);
            let mut reached = account.debt_beyond(if is_token(tenant) { own_bytes } else { 0 });
            if reached.is_none() && is_new(&metered, tenant) {
                reached = account.refuse_place(Instant::now());
            }
            if let Some((limit, wait)) = reached {
                drop(accounts);
                metered
                    .held_until
                    .get_or_insert_with(|| self.hold_back.lock().next_release(Instant::now()));
                return Err(self.refusal(tenant, *limits, limit).with_retry_after(wait));
            }
        }
        metered.is_prepaid = bucket.is_none();
        for (tenant, limits) in tenants {
            let account = accounts.of(&tenant, limits);
            account.charge(RequestCost {
                requests: cost.requests - u64::from(has_paid(&tenant)),
                bytes: if is_token(&tenant) { 0 } else { cost.bytes },
            });
            if is_new(&metered, &tenant) {
                account.open_requests += 1;
                metered.places.push(TenantPlace { accounts: Arc::clone(&self.accounts), tenant });
            }
        }
        Ok(())
    }

    /// Refuses a PUT or an edit while its bucket is over its quota. Allows the write if the bucket's size is unknown.
    pub(crate) fn check_quota(&self, bucket: &Bucket) -> Result<(), Failure> {
        let Some(used) = self.service.used_bytes(bucket) else { return Ok(()) };
        let limits = self.service.limits_of(bucket);
        match limits.get(Limit::StoredBytes).is_some_and(|quota| used > quota) {
            true => Err(self.refusal(&Tenant::Bucket(bucket.clone()), limits, Limit::StoredBytes)),
            false => Ok(()),
        }
    }

    /// Rejects an overlong content type or encoding, if a `bytes_per_second` or `stored_bytes` limit applies.
    pub(crate) fn check_type(
        &self,
        call: &Call<'_>,
        bucket: &Bucket,
        content: &Content,
    ) -> Result<(), Failure> {
        let Content::Value(value) = content else { return Ok(()) };
        let texts = value.content_type.iter().chain(&value.content_encoding);
        let has = |limit| self.lowest(call, bucket, limit).is_some();
        if texts.map(|text| text.len()).sum::<usize>() > MAX_TYPE_BYTES
            && (has(Limit::BytesPerSecond) || has(Limit::StoredBytes))
        {
            let detail = format!(
                "under a limit on bytes, the content type and encoding have at most {MAX_TYPE_BYTES} bytes together; shorten them"
            );
            return Err(Failure::new(Code::HeadersTooLarge, detail));
        }
        Ok(())
    }

    /// Caps the requested page size at `requests_per_second`. Each key costs one request, so a larger page could delay
    /// the next page beyond the client's timeout.
    pub(crate) fn page_keys(&self, call: &Call<'_>, bucket: &Bucket, asked: usize) -> usize {
        let rate = self.lowest(call, bucket, Limit::RequestsPerSecond);
        rate.map_or(asked, |rate| rate.min(asked as u64) as usize)
    }

    /// The lower of the limits of the request's token and of the bucket.
    pub(crate) fn lowest(&self, call: &Call<'_>, bucket: &Bucket, limit: Limit) -> Option<u64> {
        let tenants = self.tenants(call.caller.as_ref(), Some(bucket));
        tenants.iter().filter_map(|(_, limits)| limits.get(limit)).min()
    }

    /// Charges a cost that was not known when the request was admitted.
    pub(crate) fn charge(&self, caller: Option<&Caller>, bucket: &Bucket, cost: RequestCost) {
        for (tenant, limits) in self.tenants(caller, Some(bucket)) {
            self.accounts.lock().of(&tenant, limits).charge(cost);
        }
    }

    /// The time until a stream may read its next page; `None` if it may now.
    pub(crate) fn delay(&self, caller: Option<&Caller>, bucket: &Bucket) -> Option<Duration> {
        let debt = |(tenant, limits)| Some(self.accounts.lock().of(&tenant, limits).debt()?.1);
        self.tenants(caller, Some(bucket)).into_iter().filter_map(debt).max()
    }

    /// The token and the bucket, if they have limits. Token limits apply only in [`AuthMode::Enforce`]. In other modes,
    /// a client could evade them by omitting its token.
    fn tenants(&self, caller: Option<&Caller>, bucket: Option<&Bucket>) -> Vec<(Tenant, Limits)> {
        let entry = caller.filter(|_| self.service.auth() == AuthMode::Enforce).map(|it| &it.entry);
        let token = entry.map(|it| (Tenant::Token(it.holder.clone()), it.grant.tenancy().limits));
        let bucket = bucket.map(|it| (Tenant::Bucket(it.clone()), self.service.limits_of(it)));
        token.into_iter().chain(bucket).filter(|(_, limits)| !limits.is_empty()).collect()
    }

    fn refusal(&self, tenant: &Tenant, limits: Limits, limit: Limit) -> Failure {
        match tenant {
            Tenant::Token(holder) => self.observer.limit_reached(limit, &holder.name(), ""),
            Tenant::Bucket(bucket) => self.observer.limit_reached(limit, "", bucket.as_str()),
        }
        let value = limits.get(limit).unwrap_or_default();
        let (code, advice) = match limit {
            Limit::StoredBytes => (Code::QuotaExceeded, "delete keys and wait up to 20 s"),
            _ => (Code::RateLimited, "retry after a pause"),
        };
        let detail = format!(
            "{tenant} has reached its limit {limit} = {value}, so this attempt did nothing; {advice}, or have the limit raised"
        );
        Failure::new(code, detail)
    }
}
