//! Whom this node serves, by its own settings and by the cluster's [`Guard`] (correctness, section 22).

use super::CurrentLayout;
use starling_protocol::cluster::Guard;
use starling_types::AuthMode;

/// The peers that a node serves without a proof of their credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unproven {
    All,
    /// Existing members, until all have proved theirs.
    Members,
    None,
}

impl CurrentLayout {
    /// The mode in which this node serves clients now.
    pub(crate) fn auth(&self) -> AuthMode {
        let chosen = self.runtime.settings.auth.or_else(|| self.guard()?.auth);
        chosen.unwrap_or(self.default_auth)
    }

    /// Whether other machines are served without a token.
    pub(crate) fn is_open(&self) -> bool {
        self.auth() != AuthMode::Enforce && self.runtime.settings.listens_beyond_loopback()
    }

    pub(crate) fn serves_unproven(&self) -> Unproven {
        let settings = &self.runtime.settings;
        match self.guard() {
            None if settings.requires_proof_at_first() => Unproven::None,
            Some(guard) if guard.requires_proof => Unproven::None,
            Some(guard) if settings.auth.max(guard.auth) == Some(AuthMode::Enforce) => {
                Unproven::Members
            }
            None | Some(_) => Unproven::All,
        }
    }

    fn guard(&self) -> Option<Guard> {
        self.of_state(|state| state.features.guard())
    }
}
