//! A request in progress, and what all handlers use for it: access control, admission, tenants' limits, bodies and logs.

pub mod access;
pub(crate) mod admission;
pub(crate) mod allowance;
pub(crate) mod app;
pub(crate) mod audit;
pub(crate) mod body;
pub(crate) mod catching_up;
pub(crate) mod checkpoints;
pub(crate) mod json;
pub(crate) mod line_limit;
pub(crate) mod page_meter;
pub(crate) mod presence;
pub(crate) mod probe_budget;
pub(crate) mod refusals;
pub(crate) mod route;
pub(crate) mod shown;
pub(crate) mod slow;
pub(crate) mod tenants;
pub(crate) mod trace;
pub(crate) mod usage;
pub(crate) mod watchers;
