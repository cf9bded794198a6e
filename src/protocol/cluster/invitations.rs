//! Single-use invitations. Each lets one new node obtain a certificate for its key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ChangeError, Features};
use starling_types::{InvitationId, NodeId};

/// Field number: the invitations.
const INVITATIONS: u32 = 7;

const MAX_INVITATIONS: usize = 1_000;

/// For how long an invitation can be used, in ms.
pub const INVITED_FOR_MS: u64 = 3_600_000;

/// An invitation, as stored in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// The invited node.
    pub node: NodeId,
    /// The invitation's public key.
    pub key: [u8; 32],
    /// The expiry, in ms since 1970.
    pub expires_ms: u64,
    /// The hash of the key that was certified.
    pub used_for: Option<[u8; 32]>,
}

/// Why an invitation can't be made or used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvitationError {
    /// The invitation was already used for another key.
    #[error("this invitation was used already; make a new one with: starling cluster invite")]
    Used,
    /// The invitation is unknown or has expired.
    #[error(
        "this invitation has expired: each is good for an hour; make a new one with: starling cluster invite"
    )]
    Expired,
    /// The limit on invitations is reached.
    #[error(
        "there are {MAX_INVITATIONS} invitations, which is the limit; wait until some have expired"
    )]
    TooMany,
}

impl Features {
    /// All invitations, including used ones.
    pub fn invitations(&self) -> BTreeMap<InvitationId, Invited> {
        self.get(INVITATIONS).unwrap_or_default()
    }

    /// Adds an invitation, and forgets old ones.
    ///
    /// # Errors
    /// [`InvitationError::TooMany`].
    pub fn invite(
        &mut self,
        id: InvitationId,
        invited: &Invited,
        now_ms: u64,
    ) -> Result<(), ChangeError> {
        let mut invitations = self.invitations();
        invitations.retain(|_, known| known.expires_ms > now_ms);
        if invitations.len() >= MAX_INVITATIONS {
            return Err(InvitationError::TooMany.into());
        }
        invitations.insert(id, invited.clone());
        self.set(INVITATIONS, &invitations);
        Ok(())
    }

    /// Uses up an invitation for one key. A retry with the same key succeeds, because the first response may have been
    /// lost.
    ///
    /// # Errors
    /// [`InvitationError`].
    pub fn redeem(
        &mut self,
        id: InvitationId,
        key: [u8; 32],
        now_ms: u64,
    ) -> Result<(), ChangeError> {
        let mut invitations = self.invitations();
        let known = invitations.get_mut(&id).filter(|known| known.expires_ms > now_ms);
        let known = known.ok_or(InvitationError::Expired)?;
        match known.used_for.replace(key) {
            None => self.set(INVITATIONS, &invitations),
            Some(used) if used == key => {}
            Some(_) => return Err(InvitationError::Used.into()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_certifies_one_key_and_only_in_time() {
        let id = InvitationId::new(1);
        let node = NodeId::new("node-4").expect("valid");
        let invited = Invited { node, key: [1; 32], expires_ms: 100, used_for: None };
        let mut features = Features::default();
        features.invite(id, &invited, 0).expect("room");
        let redeem =
            |features: &mut Features, id, key, now_ms| match features.redeem(id, key, now_ms) {
                Err(ChangeError::Invitation(error)) => Err(error),
                other => {
                    other.expect("no other error");
                    Ok(())
                }
            };
        assert_eq!(
            redeem(&mut features, InvitationId::new(2), [7; 32], 1),
            Err(InvitationError::Expired)
        );
        assert_eq!(redeem(&mut features.clone(), id, [7; 32], 100), Err(InvitationError::Expired));
        assert_eq!(redeem(&mut features, id, [7; 32], 1), Ok(()));
        assert_eq!(redeem(&mut features, id, [8; 32], 2), Err(InvitationError::Used));
        assert_eq!(redeem(&mut features, id, [7; 32], 3), Ok(()));
        features.invite(InvitationId::new(2), &invited, 100).expect("room");
        assert_eq!(features.invitations().len(), 1, "the first one is forgotten");
    }
}
