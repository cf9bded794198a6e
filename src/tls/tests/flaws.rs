//! Tests the error messages for unusable certificates and keys.

use std::fs;
use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::Folder;
use crate::invitation::fingerprint;
use crate::issue::{PrivateKey, common_name};
use crate::{Credentials, Files, Kind, PairFiles, proven};
use starling_types::NodeId;

/// A certificate with its key, able to sign other certificates.
struct Signer {
    pem: String,
    key: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    /// Creates a CA that is signed by `by`, or self-signed.
    fn new(name: &str, by: Option<&Self>, until: i32) -> Self {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().expect("random");
        let certificate = match by {
            Some(by) => params.signed_by(&key, &by.issuer),
            None => params.self_signed(&key),
        };
        let pem = certificate.expect("signed").pem();
        let text = key.serialize_pem();
        Self { pem, key: text, issuer: Issuer::new(params, key) }
    }

    /// The certificate of node-1, and its key.
    fn node(&self) -> (String, String) {
        let mut params = named("node-1");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("random");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        (certificate.pem(), key.serialize_pem())
    }
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params
}

/// A temporary folder with the TLS files of node-1.
struct Held(tempfile::TempDir);

impl Held {
    fn new(certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>, authority: &str) -> Self {
        let held = Self(tempfile::tempdir().expect("a folder"));
        fs::write(held.file("node.pem"), certificate).expect("written");
        fs::write(held.file("key.pem"), key).expect("written");
        fs::write(held.file("authority.pem"), authority).expect("written");
        held
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn files(&self) -> Files {
        let pair = PairFiles { certificate: self.file("node.pem"), key: self.file("key.pem") };
        Files {
            node: NodeId::new("node-1").expect("valid"),
            clients: pair.clone(),
            peers: pair,
            authority: Some(self.file("authority.pem")),
            authority_key: None,
            plain: false,
        }
    }

    fn open(&self) -> Result<Credentials, String> {
        let files = self.files();
        // Strip the folder's random name from the message.
        let folder = format!("{}/", self.0.path().display());
        Credentials::open(files).map_err(|error| error.to_string().replace(&folder, ""))
    }

    #[track_caller]
    fn assert_told(&self, expected: &str) {
        let told = self.open().err().unwrap_or_default();
        assert!(told.contains(expected), "{expected}: {told}");
    }
}

#[test]
fn a_chain_error_names_the_faulty_certificate() {
    let root = Signer::new("Root", None, 2100);
    let middle = Signer::new("Middle", Some(&root), 2100);
    let (node, key) = middle.node();
    let held = |parts: &[&str], authority: &Signer| Held::new(parts.concat(), &key, &authority.pem);
    assert_eq!(held(&[&node, &middle.pem], &root).open().err(), None);

    held(&[&middle.pem, &node], &root).assert_told(
        "the certificate CN=node-1 (2 of 2) in node.pem belongs to the private key, and has to come first",
    );
    held(&[&node], &root).assert_told(
        "the certificate CN=node-1 in node.pem was issued by CN=Middle, whose certificate is neither in node.pem nor in \
         authority.pem",
    );
    Held::new(node.clone() + &middle.pem, &middle.key, &root.pem).assert_told(
        "the private key in key.pem does not belong to the certificate CN=node-1 (1 of 2) in node.pem",
    );
    let namesake = Signer::new("Root", None, 2100);
    held(&[&node, &middle.pem], &namesake).assert_told(
        "the certificate CN=Middle (2 of 2) in node.pem was issued by CN=Root, but not by the one in authority.pem",
    );
    let expired = Signer::new("Middle", Some(&root), 2020);
    let (node, key) = expired.node();
    Held::new(node + &expired.pem, &key, &root.pem)
        .assert_told("the certificate CN=Middle (2 of 2) in node.pem has expired, on 2020-01-01");
}

#[test]
fn a_ca_certificate_is_rejected_as_a_node_certificate() {
    let folder = Folder::new();
    let files = folder.files("authority");
    let told = Credentials::open(files).expect_err("of the authority").to_string();
    assert!(told.contains("belongs to a certificate authority, not to a node"), "{told}");
}

#[test]
fn an_invited_node_rejects_a_certificate_for_another_node() {
    let folder = Folder::new();
    folder.sign("authority", "other", Kind::Node, "node-2", 9);
    let read = |name| fs::read_to_string(folder.file(name)).expect("there");
    let authority = read("authority");
    let known = CertificateDer::from_pem_slice(authority.as_bytes()).expect("PEM");
    let invited = NodeId::new("node-1").expect("valid");

    let told =
        proven(&read("other"), &read("other-key"), &authority, &invited, &[fingerprint(&known)])
            .expect_err("node-2");
    assert_eq!(
        told.to_string(),
        "the certificate CN=node-2 in the response to the invitation names node node-2, but this node's id is node-1"
    );
}

#[test]
fn the_error_for_a_wrong_format_says_what_the_file_holds() {
    const ENCRYPTED: &str =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    const REQUEST: &str =
        "-----BEGIN CERTIFICATE REQUEST-----\nMAA=\n-----END CERTIFICATE REQUEST-----\n";
    const DAMAGED: &str = "-----BEGIN CERTIFICATE-----\nMAA\n";
    let root = Signer::new("Root", None, 2100);
    let (node, key) = root.node();
    let der = CertificateDer::from_pem_slice(node.as_bytes()).expect("PEM");
    let key_der = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("PEM");
    let utf_16: Vec<u8> =
        [0xfeff].into_iter().chain(node.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for (certificate, key, expected) in [
        (
            key.as_bytes(),
            node.as_bytes(),
            "node.pem holds no certificate in PEM: it holds a private key: are the files swapped?",
        ),
        (&*der, key.as_bytes(), "node.pem holds no certificate in PEM: it is in DER"),
        (&utf_16, key.as_bytes(), "node.pem holds no certificate in PEM: it is in UTF-16"),
        (
            REQUEST.as_bytes(),
            key.as_bytes(),
            "node.pem holds no certificate in PEM: it holds a certificate request",
        ),
        (
            [node.as_bytes(), DAMAGED.as_bytes()].concat().as_slice(),
            key.as_bytes(),
            "node.pem can't be used: certificate 2 in it is damaged",
        ),
        (
            node.as_bytes(),
            ENCRYPTED.as_bytes(),
            "key.pem holds no private key in PEM: it is encrypted with a password",
        ),
        (
            node.as_bytes(),
            node.as_bytes(),
            "key.pem holds no private key in PEM: it holds a certificate: are the files swapped?",
        ),
        (
            node.as_bytes(),
            key_der.secret_der(),
            "key.pem holds no private key in PEM: it is in DER",
        ),
        (node.as_bytes(), b"", "key.pem holds no private key in PEM: it is empty"),
    ] {
        Held::new(certificate, key, &root.pem).assert_told(expected);
    }
    let marked = format!("\u{feff}{node}");
    assert_eq!(Held::new(marked, &key, &root.pem).open().err(), None, "with a byte order mark");
}

#[test]
fn a_private_key_in_a_certificate_file_is_reported_and_not_passed_on() {
    let root = Signer::new("Root", None, 2100);
    let (node, key) = root.node();
    let held = Held::new(&node, &key, &(root.pem.clone() + &root.key));
    let files = Files { authority_key: Some(held.file("authority.pem")), ..held.files() };
    let credentials = Credentials::open(files).expect("they work");
    let told = credentials.oddities().join("; ");
    assert!(told.contains("authority.pem also holds a private key"), "{told}");
    let invited = NodeId::new("node-2").expect("valid");
    let public_key = PrivateKey::generate().expect("random").public();
    let issued = credentials.issue(&invited, &[], &public_key).expect("it has the key");
    let (_, authority) = issued.expect("issued");
    assert!(!authority.contains("PRIVATE KEY"), "{authority}");
}

#[test]
fn a_missing_intermediate_certificate_on_the_client_port_causes_a_warning() {
    let root = Signer::new("Root", None, 2100);
    let (node, key) = root.node();
    let (shown, shown_key) =
        Signer::new("Public", Some(&Signer::new("World", None, 2100)), 2100).node();
    let held = Held::new(node, key, &root.pem);
    let certificate = held.file("shown.pem");
    let key = held.file("shown-key.pem");
    fs::write(&certificate, shown).expect("written");
    fs::write(&key, shown_key).expect("written");
    let files = Files { clients: PairFiles { certificate, key }, ..held.files() };
    let told = Credentials::open(files).expect("they work").oddities().join("; ");
    assert!(
        told.contains("shown.pem was issued by CN=Public. If that is an intermediate"),
        "{told}"
    );
}
