//! A request in progress, and what all handlers use for it: access control, admission, tenants' limits, bodies and logs.

pub mod access;
pub mod admission;
pub mod allowance;
pub mod app;
pub mod audit;
pub mod body;
pub(crate) mod catching_up;
pub mod checkpoints;
pub mod json;
pub mod line_limit;
pub mod page_meter;
pub mod presence;
pub mod probe_budget;
pub mod refusals;
pub mod route;
pub mod shown;
pub mod slow;
pub mod tenants;
pub mod trace;
pub mod usage;
pub mod watchers;
