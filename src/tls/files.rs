//! The files with certificates and keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys, RootCertStore};

use super::chain::is_of_authority;
use super::error::{Flaw, TlsError};
use super::issue::Authority;
use super::provider;
use super::source::{Instead, Source, Which, has_label};
use super::subject::Subject;
use starling_types::{NodeId, shell};

/// The file mode of a private key.
pub const SECRET: u32 = 0o600;

/// The file mode of a certificate.
pub const PUBLIC: u32 = 0o644;

/// The permission bits for users other than a file's owner and group.
const RIGHTS_OF_OTHERS: u32 = 0o007;

/// A certificate with its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairFiles {
    /// The certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The files and settings that a node needs for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    pub node: NodeId,
    /// Presented to clients.
    pub clients: PairFiles,
    /// Presented to peers.
    pub peers: PairFiles,
    /// The cluster's CA certificates. There are several while the CA is being replaced. With `None`, no peer and no
    /// client certificate is accepted.
    pub authority: Option<PathBuf>,
    /// The CA's private key, if this node issues certificates.
    pub authority_key: Option<PathBuf>,
    /// Whether both ports also accept connections without TLS.
    pub plain: bool,
}

impl Files {
    /// The paths of all files. A path may appear more than once.
    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        let pairs = [&self.clients, &self.peers].into_iter();
        let pairs = pairs.flat_map(|pair| [&pair.certificate, &pair.key]);
        pairs.chain(&self.authority).chain(&self.authority_key)
    }

    /// Warnings about file permissions.
    pub fn oddities(&self) -> Vec<String> {
        let keys = [Some(&self.clients.key), Some(&self.peers.key), self.authority_key.as_ref()];
        let mut keys: Vec<&PathBuf> = keys.into_iter().flatten().collect();
        keys.dedup();
        let open = keys.into_iter().filter(|key| is_open_to_others(key));
        open.map(|key| {
            let key = shell::quote(key);
            format!("other users can read the private key {key}; restrict it to its owner: chmod 600 {key}")
        })
        .collect()
    }
}

fn is_open_to_others(path: &Path) -> bool {
    let about = std::fs::metadata(path);
    about.is_ok_and(|about| about.permissions().mode() & RIGHTS_OF_OTHERS != 0)
}

/// A snapshot of the files' contents.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Contents(BTreeMap<PathBuf, Vec<u8>>);

impl Contents {
    /// Reads all files. Blocks.
    pub(super) fn read(files: &Files) -> Result<Self, TlsError> {
        let mut contents = BTreeMap::new();
        for path in files.all() {
            if !contents.contains_key(path) {
                contents.insert(path.clone(), read(path)?);
            }
        }
        Ok(Self(contents))
    }

    pub(super) fn of(&self, path: &Path) -> &[u8] {
        self.0.get(path).map_or(&[], Vec::as_slice)
    }

    /// The certificates of a file.
    pub(super) fn certificates(
        &self,
        path: &Path,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(&path.into(), self.of(path))
    }

    /// Finds certificate files that contain a private key but are not configured as key files.
    pub(super) fn with_stray_keys<'a>(&self, files: &'a Files) -> Vec<&'a Path> {
        let keys = [&files.clients.key, &files.peers.key];
        let public = [&files.clients.certificate, &files.peers.certificate].into_iter();
        let mut public: Vec<&Path> = public.chain(&files.authority).map(PathBuf::as_path).collect();
        public.dedup();
        public.retain(|path| {
            has_label(self.of(path), "PRIVATE KEY") && !keys.iter().any(|key| key == path)
        });
        public
    }

    /// Loads the CA for issuing certificates, if its private key is configured.
    pub(super) fn issuer(&self, files: &Files) -> Result<Option<Authority>, TlsError> {
        let Some((authority, key)) = files.authority.as_ref().zip(files.authority_key.as_ref())
        else {
            return Ok(None);
        };
        Authority::open(authority, self.of(authority), key, self.of(key)).map(Some)
    }

    /// Parses a certificate and its key, and checks that they match and are valid at `now`.
    pub(super) fn pair(&self, files: &PairFiles, now: i64) -> Result<Pair, TlsError> {
        let PairFiles { certificate, key } = files;

        Pair::parse(
            &certificate.as_path().into(),
            self.of(certificate),
            &key.as_path().into(),
            self.of(key),
            now,
        )
    }
}

/// Reads a file. Blocks.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let unreadable = |error: std::io::Error| TlsError::Unreadable {
        path: path.into(),
        cause: error.to_string(),
    };
    std::fs::read(path).map_err(unreadable)
}

/// Replaces a file atomically: concurrent readers see the old contents. The new file is created with `mode`, so it
/// never has wider permissions. Blocks.
///
/// # Errors
/// [`TlsError::Unwritable`].
pub fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), TlsError> {
    let new = path.with_extension("new");
    let written = || -> std::io::Result<()> {
        match std::fs::remove_file(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&new, path)
    };
    let unwritable = |error: std::io::Error| TlsError::Unwritable {
        path: path.into(),
        cause: error.to_string(),
    };
    written().map_err(unwritable)
}

/// Parses the certificates in a PEM text. Fails if there are none.
pub fn certificates(source: &Source, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut found = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(without_mark(pem)) {
        let damaged =
            |_| source.unusable(format!("certificate {} in it is damaged", found.len() + 1));
        found.push(certificate.map_err(damaged)?);
    }
    if found.is_empty() {
        return Err(TlsError::NoCertificate(source.clone(), Instead::of_certificate(pem)));
    }
    Ok(found)
}

/// Strips the UTF-8 byte order mark that some editors write. The mark would hide the first certificate.
pub(super) fn without_mark(pem: &[u8]) -> &[u8] {
    pem.trim_prefix(b"\xef\xbb\xbf")
}

/// Reads the subject of the first certificate in a file. Blocks.
///
/// # Errors
/// The file can't be read or parsed.
pub fn certificate_in(path: &Path) -> Result<Subject, TlsError> {
    let source = Source::from(path);
    let found = certificates(&source, &read(path)?)?;
    Subject::of(&found[0]).ok_or_else(|| source.unusable("the certificate is malformed"))
}

/// Builds a trust store from CA certificates.
pub(super) fn roots(
    source: &Source,
    certificates: &[CertificateDer<'static>],
) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for (index, certificate) in certificates.iter().enumerate() {
        roots.add(certificate.clone()).map_err(|error| {
            let which = Which::new(source, certificates, index);
            TlsError::Flawed(Box::new(which), Flaw::refused(&error))
        })?;
    }
    Ok(roots)
}

/// A certificate chain with its private key, ready for handshakes.
#[derive(Clone)]
pub(super) struct Pair {
    pub(super) certified: CertifiedKey,
    pub(super) subject: Subject,
}

impl Pair {
    pub(super) fn parse(
        source: &Source,
        certificate: &[u8],
        key_source: &Source,
        key: &[u8],
        now: i64,
    ) -> Result<Self, TlsError> {
        let chain = certificates(source, certificate)?;
        let which = |index| Box::new(Which::new(source, &chain, index));
        let no_key = |_| TlsError::NoKey(key_source.clone(), Instead::of_key(key));
        let private = PrivateKeyDer::from_pem_slice(without_mark(key)).map_err(no_key)?;
        let subject = Subject::of(&chain[0])
            .ok_or_else(|| source.unusable("the certificate is malformed"))?;
        let private = provider().key_provider.load_private_key(private);
        let private =
            private.map_err(|_| TlsError::NoKey(key_source.clone(), Instead::of_key(key)))?;
        let fit = |one: &CertificateDer<'static>| {
            CertifiedKey::new(vec![one.clone()], Arc::clone(&private)).keys_match()
        };
        match fit(&chain[0]) {
            Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
            Err(Error::InconsistentKeys(_)) => {
                // Advise reordering the file only if the key matches a later certificate that is not a CA certificate.
                let is_own =
                    |one: &CertificateDer<'static>| fit(one).is_ok() && !is_of_authority(one);
                return Err(match chain.iter().position(is_own) {
                    Some(index) => TlsError::Flawed(which(index), Flaw::NotFirst),
                    None => TlsError::Mismatch { certificate: which(0), key: key_source.clone() },
                });
            }
            Err(error) => return Err(TlsError::Flawed(which(0), Flaw::refused(&error))),
        }
        if let Some(flaw) = Flaw::of_time(subject.not_before, subject.not_after, now) {
            return Err(TlsError::Flawed(which(0), flaw));
        }
        Ok(Self { certified: CertifiedKey::new(chain, private), subject })
    }
}
