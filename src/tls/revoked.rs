//! Tracks revoked certificates.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use starling_types::Serial;

/// The revocation list from the cluster state. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Revoked(Arc<watch::Sender<BTreeSet<Serial>>>);

impl Revoked {
    /// Replaces the list. Once this returns, these certificates are rejected, even on open connections.
    pub fn set(&self, serials: BTreeSet<Serial>) {
        self.0.send_if_modified(|known| {
            let is_news = *known != serials;
            if is_news {
                *known = serials;
            }
            is_news
        });
    }

    /// Whether a certificate is revoked.
    pub fn has(&self, serial: &Serial) -> bool {
        self.0.borrow().contains(serial)
    }

    /// Watches one certificate for as long as its connection lasts.
    pub fn watch(&self, serial: Serial) -> Standing {
        let mut revoked = self.0.subscribe();
        let is_revoked = revoked.borrow_and_update().contains(&serial);
        Standing { serial, revoked, is_revoked }
    }
}

/// The revocation status of an open connection's certificate.
#[derive(Clone, Debug)]
pub struct Standing {
    serial: Serial,
    revoked: watch::Receiver<BTreeSet<Serial>>,
    is_revoked: bool,
}

impl Standing {
    /// Returns true unless the certificate is revoked. Very cheap while the list is unchanged.
    pub fn holds(&mut self) -> bool {
        if self.revoked.has_changed().unwrap_or(false) {
            self.is_revoked = self.revoked.borrow_and_update().contains(&self.serial);
        }
        !self.is_revoked
    }

    /// Resolves once the certificate is revoked.
    pub async fn lost(&mut self) {
        let serial = &self.serial;
        if self.revoked.wait_for(|revoked| revoked.contains(serial)).await.is_err() {
            // The list was dropped, so no revocation can follow.
            std::future::pending::<()>().await;
        }
    }

    /// Like `lost`, but never resolves for `None`.
    pub async fn lost_if_any(standing: Option<Self>) {
        match standing {
            Some(mut standing) => standing.lost().await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{Revoked, Serial};

    #[test]
    fn a_revocation_applies_to_open_connections() {
        let serial = |text: &str| Serial::new(text).expect("hex");
        let revoked = Revoked::default();
        let mut mine = revoked.watch(serial("a"));
        let mut other = revoked.watch(serial("b"));
        assert!(mine.holds() && other.holds());
        assert_eq!(mine.lost().now_or_never(), None);
        revoked.set([serial("a")].into());
        assert!(!mine.holds() && other.holds());
        assert_eq!(mine.lost().now_or_never(), Some(()));
        assert_eq!(other.lost().now_or_never(), None);
        assert!(!revoked.watch(serial("a")).holds());
    }
}
