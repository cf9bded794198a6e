//! Certificates that were revoked before their expiry.

use std::collections::BTreeMap;

use super::{ChangeError, Features};
use starling_types::Serial;

/// Field number: the revoked certificates.
const REVOKED: u32 = 6;

/// Limited, because every node keeps the whole list in memory.
const MAX_REVOKED: usize = 10_000;

impl Features {
    /// The revoked certificates with their expiries, in ms since 1970. Expired ones are eventually removed.
    pub fn revoked(&self) -> BTreeMap<Serial, u64> {
        self.get(REVOKED).unwrap_or_default()
    }

    /// Whether both states have revoked the same certificates.
    pub fn has_revoked_like(&self, other: &Self) -> bool {
        self.fields().encoded(REVOKED) == other.fields().encoded(REVOKED)
    }

    /// Adds a certificate.
    ///
    /// # Errors
    /// [`ChangeError::TooManyRevoked`].
    pub fn revoke(
        &mut self,
        serial: &Serial,
        expires_ms: u64,
        now_ms: u64,
    ) -> Result<(), ChangeError> {
        let mut revoked = self.revoked();
        if revoked.contains_key(serial) {
            return Ok(());
        }
        revoked.retain(|_, expires_ms| *expires_ms > now_ms);
        if revoked.len() >= MAX_REVOKED {
            return Err(ChangeError::TooManyRevoked);
        }
        revoked.insert(serial.clone(), expires_ms);
        self.set(REVOKED, &revoked);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_forgotten_once_they_have_expired() {
        let serial = |text: &str| Serial::new(text).expect("hex");
        let mut features = Features::default();
        features.revoke(&serial("a"), 10, 1).expect("room");
        features.revoke(&serial("b"), 20, 9).expect("room");
        features.revoke(&serial("b"), 99, 9).expect("it is there already");
        assert_eq!(features.revoked(), [(serial("a"), 10), (serial("b"), 20)].into());
        features.revoke(&serial("c"), 30, 10).expect("room");
        assert_eq!(features.revoked(), [(serial("b"), 20), (serial("c"), 30)].into());
    }
}
