//! A node's TLS setup, and its startup warnings about unprotected ports.

use std::sync::Arc;

use anyhow::Context as _;

use starling_config::Settings;
use starling_peer::http::{HttpOptions, ProofKeys};
use starling_protocol::cluster::sites::MOST_SITES;
use starling_tls::Credentials;
use starling_types::AuthMode;

/// Loads the configured certificates, and starts watching their files. `None` if neither port uses TLS.
pub(super) async fn open_credentials(
    settings: &Settings,
) -> anyhow::Result<Option<Arc<Credentials>>> {
    let Some(files) = settings.tls.files(&settings.id) else { return Ok(None) };
    let opened = tokio::task::spawn_blocking(move || Credentials::open(files)).await?;
    let credentials = Arc::new(opened.context("TLS can't be set up")?);
    for oddity in credentials.oddities() {
        tracing::warn!("{oddity}");
    }
    if credentials.takes_plain() {
        tracing::warn!(
            "tls.plain is on: both ports also take connections without TLS; remove it once all nodes have TLS"
        );
    }
    tokio::spawn(Credentials::watch(Arc::downgrade(&credentials)));
    Ok(Some(credentials))
}

/// The limits and the credentials of the peer port.
pub(super) fn peer_options(
    settings: &Settings,
    credentials: Option<&Arc<Credentials>>,
) -> HttpOptions {
    HttpOptions {
        max_frame_bytes: max_frame_bytes(settings),
        tls: credentials.cloned(),
        proof_keys: ProofKeys::of(settings.provable_secrets()),
        ..HttpOptions::default()
    }
}

/// The size limit of a peer frame. A frame holds one record, or a page of small ones. A record holds at most
/// `max_siblings` + 1 values of each site, each with its metadata.
pub(super) fn max_frame_bytes(settings: &Settings) -> usize {
    let record = (settings.max_value_bytes + (16 << 10)) * (settings.max_siblings + 1);
    record.saturating_mul(MOST_SITES + 1).clamp(64 << 20, u32::MAX as usize)
}

/// Logs an `auth` that the settings don't show, and warns if other machines can use the node without a token.
pub(super) fn log_auth(settings: &Settings, auth: AuthMode) {
    if settings.auth.is_none() && auth != AuthMode::Off {
        tracing::info!(
            auth = auth.name(),
            "this node has no setting auth, and follows its cluster"
        );
    }
    if auth != AuthMode::Enforce && settings.listens_beyond_loopback() {
        tracing::warn!(
            auth = auth.name(),
            "this node listens beyond this machine, and there is no authentication: whoever reaches it can read and \
             write everything"
        );
    }
}
