//! A node's TLS setup, and its startup warnings about unprotected ports.

use std::sync::Arc;

use anyhow::Context as _;

use starling_config::Settings;
use starling_peer::http::HttpOptions;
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

/// The limits and the TLS settings of the peer port.
pub(super) fn peer_options(
    settings: &Settings,
    credentials: Option<&Arc<Credentials>>,
) -> HttpOptions {
    let (max_frame_bytes, tls) = (max_frame_bytes(settings), credentials.cloned());
    HttpOptions { max_frame_bytes, tls, ..HttpOptions::default() }
}

/// The size limit of a peer frame. A frame holds one record, or a page of small ones. A record holds at most
/// `max_siblings` + 1 values of each site, each with its metadata.
pub(super) fn max_frame_bytes(settings: &Settings) -> usize {
    let record = (settings.max_value_bytes + (16 << 10)) * (settings.max_siblings + 1);
    record.saturating_mul(MOST_SITES + 1).clamp(64 << 20, u32::MAX as usize)
}

/// Warns about ports that other machines can use without authentication.
pub(super) fn warn_of_open_ports(settings: &Settings) {
    let are_clients_known = settings.auth == AuthMode::Enforce;
    let are_peers_known = settings.tls.certificate.is_some() && !settings.tls.plain;
    for (name, address, is_guarded) in
        [("http", settings.http, are_clients_known), ("peer", settings.peer, are_peers_known)]
    {
        if !address.ip().is_loopback() && !is_guarded {
            tracing::warn!(%address, "{name} listens beyond this machine, and there is no authentication: whoever reaches it can read and write everything");
        }
    }
}
