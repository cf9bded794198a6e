//! Redeems an invitation: creates this node's key, has a cluster node certify it, and stores the certificate and
//! settings in the data directory for later starts.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::data_directory;
use starling_api::invitations::{Certified, Redemption};
use starling_api::problem::Problem;
use starling_config::{INVITED_FILE, Settings};
use starling_rocks::RocksStore;
use starling_tls::invitation::{Claim, Invitation};
use starling_tls::issue::PrivateKey;
use starling_tls::{PUBLIC, PairFiles, SECRET, proven, trust, write_file};
use starling_types::NodeId;

/// The timeout for redeeming an invitation. It is long because the cluster has to reach consensus.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// The file that holds the private key until it is certified.
const KEY_FILE: &str = "invitation-key.pem";

/// The prefix of the settings file's lines that name redeemed invitations.
const MARK: &str = "# Invitation ";

/// The settings that follow from an invitation alone, before there is a certificate.
pub fn settings_of(invitation: &Invitation) -> anyhow::Result<String> {
    Ok(toml::to_string(&basics(invitation))?)
}

fn basics(invitation: &Invitation) -> toml::Table {
    let join = invitation.peers.iter().cloned().map(toml::Value::from).collect();
    toml::Table::from_iter([
        ("id".to_owned(), invitation.node.to_string().into()),
        ("join".to_owned(), toml::Value::Array(join)),
        ("auto_join".to_owned(), true.into()),
    ])
}

/// Redeems an invitation, and stores the node's certificate and matching settings in the data directory. Existing files
/// are replaced only after the redemption.
///
/// # Errors
/// The node could not get a certificate. The message says what to do.
pub async fn accept(invitation: &Invitation, settings: &Settings) -> anyhow::Result<()> {
    if settings.id != invitation.node {
        bail!(
            "this invitation is for node {}, but this node's id is {}",
            invitation.node,
            settings.id
        );
    }
    if settings.tls.certificate.is_some() {
        bail!(
            "an invitation brings a certificate of its own: leave tls.certificate out of the settings"
        );
    }
    let dir = settings.data_dir.clone();
    if has_redeemed(&dir, invitation) {
        tracing::info!(
            "the invitation was redeemed at an earlier start, and is not needed any more"
        );
        return Ok(());
    }
    if let Some(other) = owner_of(settings).await?.filter(|id| *id != invitation.node) {
        bail!(
            "{} is the data directory of {other}: name another one with --data-dir",
            dir.display()
        );
    }
    let key_dir = dir.clone();
    let key = tokio::task::spawn_blocking(move || key_in(&key_dir)).await??;
    let (host, _) = settings.advertise_http.host_and_port();
    let addresses = [host.trim_matches(['[', ']']).to_owned()];
    let public = key.public();
    let claim = Claim { id: invitation.id, key: &public, addresses: &addresses };
    let redemption = Redemption {
        key: STANDARD.encode(&public),
        addresses: addresses.to_vec(),
        signature: STANDARD.encode(invitation.sign(&claim)),
    };
    let Certified { certificate, authority } = redeem(invitation, &redemption).await?;
    let key = key.to_pem();
    let authority = proven(&certificate, &key, &authority, &invitation.node, &invitation.authority)
        .context("the responding node is not in the cluster that the invitation names")?;
    let mark = mark_of(&invitation.id);
    let basics = basics(invitation);
    let keep = move || keep(&dir, &mark, basics, &[&certificate, &key, &authority]);
    tokio::task::spawn_blocking(keep).await??;
    tracing::info!(node = %invitation.node, "the invitation was redeemed: this node has a certificate");
    Ok(())
}

/// Loads or creates the key to be certified. An invitation is valid for one key only, so the key is stored before it is
/// used. If this start fails to get or store the certificate, the next start retries with the same key.
fn key_in(dir: &Path) -> anyhow::Result<PrivateKey> {
    fs::create_dir_all(dir).with_context(|| format!("can't make {}", dir.display()))?;
    let path = dir.join(KEY_FILE);
    let kept = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.with_context(|| format!("can't read {}", path.display()))?),
    };
    if let Some(key) = kept.and_then(|pem| PrivateKey::from_pem(&pem).ok()) {
        return Ok(key);
    }
    let key = PrivateKey::generate()?;
    write_file(&path, key.to_pem().as_bytes(), SECRET)?;
    fs::File::open(dir)?.sync_all()?;
    Ok(key)
}

/// The node that owns the data directory. A node that was invited but never started has no store there yet.
async fn owner_of(settings: &Settings) -> anyhow::Result<Option<NodeId>> {
    let dir = &settings.data_dir;
    if RocksStore::is_in(dir) {
        return Ok(data_directory::contents(&data_directory::hold(settings).await?).await?.owner);
    }
    let kept = fs::read_to_string(dir.join(INVITED_FILE)).unwrap_or_default();
    let kept = kept.parse::<toml::Table>().unwrap_or_default();
    Ok(kept.get("id").and_then(toml::Value::as_str).and_then(|id| NodeId::new(id).ok()))
}

/// Whether this node redeemed the invitation at an earlier start.
fn has_redeemed(dir: &Path, invitation: &Invitation) -> bool {
    let kept = fs::read_to_string(dir.join(INVITED_FILE)).unwrap_or_default();
    kept.lines().any(|line| line == mark_of(&invitation.id))
}

/// The line of the settings file that records a redeemed invitation.
fn mark_of(id: &impl std::fmt::Display) -> String {
    format!("{MARK}{id}")
}

/// Sends the request to the invitation's nodes in turn. Any node that can issue certificates may redeem the invitation.
async fn redeem(invitation: &Invitation, redemption: &Redemption) -> anyhow::Result<Certified> {
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(trust::anybody())
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_WITHIN)
        .timeout(ANSWER_WITHIN)
        .build()?;
    let mut why = "it names no node".to_owned();
    let mut is_refused = false;
    for node in &invitation.nodes {
        // Try both schemes: a node may be migrating to or from TLS.
        for scheme in ["https", "http"] {
            let url = format!("{scheme}://{node}/v1/invitations/{}", invitation.id);
            let answer = match client.post(url).json(redemption).send().await {
                Ok(answer) => answer,
                Err(error) if !is_refused => {
                    why = format!("{node}: {error}");
                    continue;
                }
                Err(_) => continue,
            };
            let is_done = answer.status().is_success();
            let Ok(body) = answer.bytes().await else { continue };
            if is_done {
                return serde_json::from_slice(&body).context("the answer can't be read");
            }
            let Ok(problem) = serde_json::from_slice::<Problem<'_>>(&body) else { continue };
            match &*problem.code {
                // Keep an earlier node's refusal as the error message, because it says what is wrong with the
                // invitation.
                "no-authority" if is_refused => {}
                "no-authority" => {
                    why = "no node that answers has tls.authority_key; start the one that has it. If that node is gone, \
                           make the certificate with `starling cert node` instead (no-authority)"
                        .to_owned();
                }
                code => {
                    why = format!("{} ({code})", problem.detail);
                    is_refused = true;
                }
            }
            // Only this error is final. Another node may know an invitation that this one has not seen yet.
            if problem.code == "invitation-used" {
                bail!("{why}. A node that was invited before starts without --invitation");
            }
        }
    }
    bail!("no node redeems the invitation: {why}")
}

/// Stores the certificates, the key and the settings. The settings are written last, so that they never refer to files
/// that are missing.
fn keep(dir: &Path, mark: &str, mut settings: toml::Table, pem: &[&str; 3]) -> anyhow::Result<()> {
    let files = files_in(dir);
    let names = [("certificate", PUBLIC), ("key", SECRET), ("authority", PUBLIC)];
    let paths = [&files.0.certificate, &files.0.key, &files.1];
    let mut tls = toml::Table::new();
    for (((name, mode), path), pem) in names.into_iter().zip(paths).zip(pem) {
        write_file(path, pem.as_bytes(), mode)?;
        // Store relative paths: the data directory may move.
        let file = path.file_name().and_then(|file| file.to_str()).expect("plain names");
        tls.insert(name.into(), file.into());
    }
    settings.insert("tls".into(), toml::Value::Table(tls));
    // Keep the lines that record earlier invitations. A service definition may still pass an old invitation, which must
    // not be redeemed again.
    let before = fs::read_to_string(dir.join(INVITED_FILE)).unwrap_or_default();
    let marks = before.lines().filter(|line| line.starts_with(MARK)).chain([mark]);
    let marks = marks.collect::<Vec<_>>().join("\n");
    let text = format!(
        "# Written when an invitation was redeemed. Every start reads it; other settings win.\n{marks}\n{}",
        toml::to_string(&settings)?
    );
    write_file(&dir.join(INVITED_FILE), text.as_bytes(), PUBLIC)?;
    // The temporary key file is no longer needed.
    Ok(fs::remove_file(dir.join(KEY_FILE))?)
}

/// The node's certificate and key, and the authority's certificates.
fn files_in(dir: &Path) -> (PairFiles, PathBuf) {
    let pair = PairFiles { certificate: dir.join("node.pem"), key: dir.join("node-key.pem") };
    (pair, dir.join("authority.pem"))
}
