//! Updates access control: the parts of the cluster state that nodes use to authorize callers.
//!
//! An update is complete once every live node has adopted it, so that revoked credentials are rejected everywhere.

mod callers;
mod certificates;
mod founding;
mod guard;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::time::sleep;

use self::guard::GuardRounds;
use crate::cluster::{ProposeError, Register, Unconfirmed};
use crate::layout::CurrentLayout;
use crate::operation::{LimitsPatch, MadeToken, NewToken, TopologyError};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::runtime::Runtime;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::bearer::{AdminToken, BearerToken};
use starling_protocol::cluster::{
    ChangeError, Features, Holder, StateStamp, TokenEntry, TokenError, Tokens, edited,
};
use starling_types::TokenId;

/// The delay between attempts to add this node's own token.
const ADD_AGAIN: Duration = Duration::from_secs(2);

pub(crate) struct Access {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    /// The cluster has just formed, and its state may still lack the founders' tokens.
    is_founding: AtomicBool,
}

impl Access {
    pub(crate) fn new(parts: &CoreParts, register: &Arc<Register>) -> Self {
        let CoreParts { runtime, layout, peers, .. } = parts.clone();
        let is_founding = AtomicBool::new(false);
        Self { runtime, layout, peers, register: Arc::clone(register), is_founding }
    }

    /// Applies `edit` to the cluster state's `Features` by consensus, and waits for every live node to adopt the
    /// result. An edit that changes nothing succeeds.
    pub(crate) async fn decide(
        self: &Arc<Self>,
        edit: impl Fn(&mut Features) -> Result<(), ChangeError> + Sync,
    ) -> Result<Unconfirmed, TopologyError> {
        self.layout.coordinating()?;
        match self.register.propose(|state| edited(state, &edit)).await {
            Ok(decided) => Ok(self.register.confirm(&decided).await),
            Err(ProposeError::Change(ChangeError::Nothing)) => {
                Ok(self.register.confirm(&self.layout.serving()?.state).await)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a token, and waits for the live nodes to adopt it.
    pub(crate) async fn create_token(
        self: &Arc<Self>,
        new: NewToken,
    ) -> Result<MadeToken, TopologyError> {
        let random = &self.runtime.random;
        let token = BearerToken::new(TokenId::new(random.u64()), random.bytes());
        let entry = TokenEntry {
            holder: Holder::Named(new.name),
            hash: token.hash(),
            grant: new.grant,
            expires_ms: new.expires_ms,
            certificate: new.certificate,
            created_ms: self.runtime.agreed_ms(),
        };
        let added = self.decide(|features| {
            features.change_tokens(|tokens| match tokens.get(token.id()) {
                // The token is already there: an earlier proposal that seemed to fail was committed.
                Some(known) if known.hash == entry.hash => Ok(()),
                _ => {
                    tokens.add(token.id(), entry.clone())?;
                    Ok(tokens.change_limits(token.id(), |limits| new.limits.applied_to(limits))?)
                }
            })
        });
        // Don't fail: the caller would lose the secret, and the other nodes will soon learn the token.
        if let Err(error) = added.await?.refuse() {
            tracing::warn!(%error, "a new token does not work on all nodes yet");
        }
        let entry = self.entry_of(token.id()).unwrap_or_else(|| Arc::new(entry));
        Ok(MadeToken { token, entry })
    }

    /// Changes the limits of this token and of all tokens with the same name.
    pub(crate) async fn limit_token(
        self: &Arc<Self>,
        id: TokenId,
        patch: LimitsPatch,
    ) -> Result<Arc<TokenEntry>, TopologyError> {
        let changed = self.decide(|features| {
            Ok(features.change_tokens(|tokens| {
                tokens.change_limits(id, |limits| patch.applied_to(limits))
            })?)
        });
        changed.await?.refuse()?;
        Ok(self.entry_of(id).ok_or(TokenError::Unknown(id))?)
    }

    fn entry_of(&self, id: TokenId) -> Option<Arc<TokenEntry>> {
        self.tokens()?.get(id).cloned()
    }

    /// Revokes a token on every live node. If it is a node's own token, that node creates a new one.
    pub(crate) async fn revoke_token(self: &Arc<Self>, id: TokenId) -> Result<(), TopologyError> {
        let now_ms = self.runtime.agreed_ms();
        let is_there = self.layout.serving()?.state.features.tokens().get(id).is_some();
        let revoked = self.decide(|features| {
            features.change_tokens(|tokens| match tokens.revoke(id, now_ms) {
                Err(TokenError::Unknown(_)) => Ok(()),
                revoked => revoked.map_err(ChangeError::from),
            })
        });
        revoked.await?.refuse()?;
        if is_there { Ok(()) } else { Err(ChangeError::from(TokenError::Unknown(id)).into()) }
    }

    /// The cluster's tokens. `None` until there is a cluster state.
    pub(crate) fn tokens(&self) -> Option<Arc<Tokens>> {
        self.layout.of_state(|state| Arc::clone(state.features.tokens()))
    }

    /// Keeps this node's own token and its `auth` in the cluster state until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        if let Some(own) = self.runtime.settings.auth {
            self.runtime.run(GuardRounds::new(self, own));
        }
        if self.runtime.admin.is_some() {
            let access = Arc::clone(self);
            self.runtime.run(OwnToken { access, looked_at: None, known: None });
        }
    }
}

/// Adds this node's own token to the cluster state if it is missing, because its file was lost or it was revoked.
/// Normally the token is added together with the node.
struct OwnToken {
    access: Arc<Access>,
    /// The last cluster state in which the token was found.
    looked_at: Option<StateStamp>,
    /// The last token that was found in the cluster state.
    known: Option<AdminToken>,
}

impl Recurring for OwnToken {
    const NAME: &'static str = "admin-token";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        match self.looked_at {
            Some(at) => self.access.layout.present.wait_for(|present| *present != Some(at)).await,
            None => sleep(ADD_AGAIN).await,
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let layout = self.access.layout.get().expect("a serving node has a layout");
        self.looked_at = Some(layout.stamp);
        let present = layout.state.features.tokens().of_node(&layout.this().id);
        match self.add_unless(present).await {
            Ok(()) => RoundOutcome::Done,
            Err(why) => {
                self.looked_at = None;
                RoundOutcome::Failed(why)
            }
        }
    }
}

impl OwnToken {
    async fn add_unless(&mut self, present: Option<AdminToken>) -> Result<(), String> {
        let runtime = &self.access.runtime;
        let file = runtime.admin.as_ref().expect("checked before this task was started");
        let mut token = file.token();
        if present == Some(token) {
            self.known = present;
            return Ok(());
        }
        // The missing token may have been revoked, so generate a new one. Only a freshly created token that was never
        // seen in the cluster state is safe to add.
        if !file.is_new() || self.known == Some(token) {
            token = file.renew().await.map_err(|error| error.to_string())?;
            tracing::warn!(id = %token.id, "this node has a new admin-token");
        }
        let node = &runtime.settings.id;
        let now_ms = runtime.agreed_ms();
        let added = self.access.decide(|features| {
            features.change_tokens(|tokens| {
                tokens.set_admin(node, token, now_ms);
                Ok(())
            })
        });
        added.await.map(drop).map_err(|error| error.to_string())
    }
}
