//! Authorizes peer requests by the identity in the connection's certificate.

use crate::layout::CurrentLayout;
use starling_peer::Caller;
use starling_peer::messages::{Asker, Envelope, Refusal, Request, only_joins};

/// Whether the caller's certificate names a node outside this cluster.
pub(super) fn is_stranger(layout: &CurrentLayout, caller: &Caller) -> bool {
    match (caller, layout.get()) {
        (Caller::Proven(id), Some(layout)) => !layout.state.all_nodes().any(|node| node.id == *id),
        // A node without a cluster state has to accept one from any peer.
        (Caller::Proven(_), None) | (Caller::Unproven, _) => false,
    }
}

/// Rejects a request whose claimed sender differs from the name in the certificate. Also rejects members-only requests
/// from nodes outside the cluster.
///
/// # Errors
/// [`Refusal::Stranger`].
pub(super) fn check_caller(
    layout: &CurrentLayout,
    caller: &Caller,
    envelope: &Envelope,
) -> Result<(), Refusal> {
    let Caller::Proven(id) = caller else { return Ok(()) };
    let may_ask = match &envelope.request {
        // An `Apply` is allowed only if its transition does nothing except add the sender to the cluster.
        Request::Apply(change) => only_joins(change, id),
        // Membership is checked later for these requests: against the cluster state, or by asking the other nodes.
        request if request.asker() == Asker::Member => true,
        Request::Learn(_) | Request::LearnDelta(_) => true,
        request => request.asker() == Asker::AnyNode || !is_stranger(layout, caller),
    };
    if *id == envelope.from && may_ask {
        return Ok(());
    }
    let request = envelope.request.kind().0;
    tracing::warn!(%id, from = %envelope.from, request, "rejected a request that the peer's certificate does not allow");
    Err(Refusal::Stranger)
}
