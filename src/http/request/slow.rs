//! The log of slow requests for keys: which key, where the time went, and which replicas were slow.

use std::sync::Arc;
use std::time::Duration;

use super::app::{App, Call};
use super::route::RouteKind;
use crate::message::target;
use starling_node::operation::{StepTime, Timeline};

/// A replica is named as slow if it took at least 1/`SLOW_PART` of the request's time.
const SLOW_PART: u32 = 4;

/// The timeline that records a request's steps; `None` if the request can't appear in this log.
pub(crate) fn timeline(app: &App, call: &Call<'_>) -> Option<Arc<Timeline>> {
    let is_for_keys = matches!(
        call.route?.kind,
        RouteKind::Keys | RouteKind::Batch | RouteKind::Lists | RouteKind::Queries
    );
    (is_for_keys && !app.limits.slow_request.is_zero()).then(Arc::default)
}

/// Logs a request that has ended, if it was slow.
pub(crate) fn note(
    app: &App,
    call: &Call<'_>,
    timeline: &Timeline,
    operation: &str,
    outcome: &str,
) {
    let took = call.started.elapsed();
    if took < app.limits.slow_request {
        return;
    }
    let Some(left_out) = app.slow_lines.admit() else { return };
    let path = match call.route.map(|route| route.kind) {
        Some(RouteKind::Keys) => call.key_path().ok(),
        _ => call.batch.as_ref().and_then(|batch| batch.first.clone()),
    };
    let bucket =
        path.as_ref().map(|path| path.bucket.clone()).or_else(|| target::bucket(call.rest()).ok());
    let steps = timeline.steps();
    tracing::warn!(
        target: "starling::slow",
        operation,
        bucket = bucket.map(tracing::field::display),
        key = path.map(|path| tracing::field::display(path.key)),
        operations = call.batch.as_ref().map(|batch| batch.operations),
        outcome,
        ms = took.as_millis() as u64,
        phases = phases(call.complete - call.started, &steps),
        slow_replicas = slow_replicas(&steps, took),
        left_out,
        request_id = %call.request_id,
        "a slow request"
    );
}

/// Formats the time spent in each phase of a request. If a phase called several peers, shows the slowest call.
fn phases(receiving: Duration, steps: &[StepTime]) -> String {
    let mut phases = vec![("receive", receiving)];
    for step in steps {
        match phases.iter_mut().find(|(name, _)| *name == step.name) {
            Some((_, took)) => *took = step.took.max(*took),
            None => phases.push((step.name, step.took)),
        }
    }
    let phases = phases.iter().map(|(name, took)| format!("{name} {} ms", took.as_millis()));
    phases.collect::<Vec<_>>().join(", ")
}

fn slow_replicas(steps: &[StepTime], whole: Duration) -> String {
    // Consider only peer calls and the local commit. Other steps, such as waiting for other writes of the key, can't be
    // blamed on one node.
    let of_nodes = steps.iter().filter(|step| step.peer.is_some() || step.name == "commit");
    let slow = of_nodes.filter(|step| step.took >= whole / SLOW_PART).map(|step| {
        let node = step.peer.as_ref().map_or("this node", |peer| peer.as_str());
        let unfinished = if step.running > 0 { ", unfinished" } else { "" };
        format!("{node} ({} {} ms{unfinished})", step.name, step.took.as_millis())
    });
    slow.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use starling_node::operation::Scope;
    use starling_types::NodeId;

    #[tokio::test(start_paused = true)]
    async fn phases_have_their_longest_call_and_slow_replicas_are_named() {
        let [b, c] = ["b", "c"].map(|id| NodeId::new(id).expect("valid"));
        let timeline = Arc::new(Timeline::default());
        let ms = Duration::from_millis;
        let work = async {
            let commit = Scope::begin_step("commit", None);
            let [quick, also_quick, slow] =
                [&b, &b, &c].map(|peer| Scope::begin_step("merge", Some(peer)));
            advance(ms(5)).await;
            drop((commit, quick, also_quick));
            advance(ms(95)).await;
            slow
        };
        let _unfinished = Scope::default().timed_by(Some(Arc::clone(&timeline))).run(work).await;
        let steps = timeline.steps();
        assert_eq!(phases(ms(2), &steps), "receive 2 ms, commit 5 ms, merge 100 ms");
        assert_eq!(slow_replicas(&steps, ms(102)), "c (merge 100 ms, unfinished)");
    }
}
