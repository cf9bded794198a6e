//! Who may ask what of this node, by what a connection proves of its other end.

use crate::layout::CurrentLayout;
use starling_peer::Caller;
use starling_peer::messages::{Asker, Envelope, Refusal, Request, only_joins};

/// Whether a connection proves that its other end is no node of this cluster.
pub(super) fn is_stranger(layout: &CurrentLayout, caller: &Caller) -> bool {
    match (caller, layout.get()) {
        (Caller::Proven(id), Some(layout)) => !layout.state.all_nodes().any(|node| node.id == *id),
        // Without a state, this node has to learn one from somebody.
        (Caller::Proven(_), None) | (Caller::Unproven, _) => false,
    }
}

/// Refuses a sender that is not the node which its certificate names, and strangers what is for members.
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
        // It brings the sender into the cluster, and does nothing else.
        Request::Apply(change) => only_joins(change, id),
        // Who is a member is found out with the state, or asked the others.
        request if request.asker() == Asker::Member => true,
        Request::Learn(_) => true,
        request => request.asker() == Asker::AnyNode || !is_stranger(layout, caller),
    };
    if *id == envelope.from && may_ask {
        return Ok(());
    }
    let request = envelope.request.kind().0;
    tracing::warn!(%id, from = %envelope.from, request, "refused a peer for its certificate");
    Err(Refusal::Stranger)
}
