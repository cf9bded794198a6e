//! Authorizes peers' messages by what their connections have proved (correctness, section 22).

use crate::greeting::Greetings;
use crate::layout::{CurrentLayout, Unproven};
use starling_peer::Caller;
use starling_peer::messages::{Asker, Envelope, Refusal, Request, only_joins};
use starling_protocol::cluster::ClusterState;
use starling_types::DataIncarnation;

/// Whether the caller's certificate names a node outside this cluster.
pub(super) fn is_stranger(layout: &CurrentLayout, caller: &Caller) -> bool {
    match (caller, layout.get()) {
        (Caller::Proven(id), Some(layout)) => !layout.state.all_nodes().any(|node| node.id == *id),
        // A node without a cluster state has to accept one from any peer.
        (Caller::Proven(_), None) | (Caller::Unproven | Caller::KnowsSecret, _) => false,
    }
}

/// Whether a message is served although it may lack a proof. `sender` is the data directory that it names.
pub(super) fn is_admitted(
    layout: &CurrentLayout,
    caller: &Caller,
    sender: Option<DataIncarnation>,
) -> bool {
    if *caller != Caller::Unproven {
        return true;
    }
    // Anybody can guess a member's name, but not the random number of its data directory.
    let knows_sender = |state: &ClusterState| {
        state.nodes.iter().chain(state.all_nodes()).any(|node| Some(node.incarnation) == sender)
    };
    match layout.serves_unproven() {
        Unproven::All => true,
        Unproven::Members => layout.of_state(knows_sender) == Some(true),
        Unproven::None => false,
    }
}

/// Rejects a request whose claimed sender differs from the name in the certificate. Also rejects members-only requests
/// from nodes outside the cluster, and requests that lack a necessary proof.
///
/// # Errors
/// [`Refusal::Stranger`], [`Refusal::Unproven`].
pub(super) fn check_caller(
    layout: &CurrentLayout,
    caller: &Caller,
    envelope: &Envelope,
) -> Result<(), Refusal> {
    // A starting member asks about its own data directory before it speaks for it.
    let sender =
        if Greetings::is_question(envelope) { envelope.to } else { Some(envelope.incarnation) };
    if !is_admitted(layout, caller, sender) {
        tracing::debug!(from = %envelope.from, "rejected a peer without credentials");
        return Err(Refusal::Unproven);
    }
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
