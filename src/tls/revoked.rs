//! Certificates that no longer count, though they have not expired.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use starling_types::Serial;

/// The revoked certificates as the cluster state lists them. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct Revoked(Arc<watch::Sender<BTreeSet<Serial>>>);

impl Revoked {
    /// Takes over a new list. Once this returns, none of these certificates counts, on open connections
    /// either.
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

/// Whether the certificate of an open connection still counts.
#[derive(Clone, Debug)]
pub struct Standing {
    serial: Serial,
    revoked: watch::Receiver<BTreeSet<Serial>>,
    is_revoked: bool,
}

impl Standing {
    /// Whether it counts now. Costs next to nothing while the list stays the same.
    pub fn holds(&mut self) -> bool {
        if self.revoked.has_changed().unwrap_or(false) {
            self.is_revoked = self.revoked.borrow_and_update().contains(&self.serial);
        }
        !self.is_revoked
    }

    /// Resolves once it no longer counts.
    pub async fn lost(&mut self) {
        let serial = &self.serial;
        if self.revoked.wait_for(|revoked| revoked.contains(serial)).await.is_err() {
            // Nobody revokes anything any more.
            std::future::pending::<()>().await;
        }
    }

    /// Resolves once the certificate no longer counts; never without one.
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
    fn a_revoked_certificate_no_longer_counts_on_an_open_connection() {
        let serial = |text: &str| Serial::new(text).expect("hex");
        let revoked = Revoked::default();
        let (mut mine, mut other) = (revoked.watch(serial("a")), revoked.watch(serial("b")));
        assert!(mine.holds() && other.holds());
        assert_eq!(mine.lost().now_or_never(), None);
        revoked.set([serial("a")].into());
        assert!(!mine.holds() && other.holds());
        assert_eq!(mine.lost().now_or_never(), Some(()));
        assert_eq!(other.lost().now_or_never(), None);
        assert!(!revoked.watch(serial("a")).holds());
    }
}
