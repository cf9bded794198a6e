//! `starling cert`: creates the files of the certificate authority, and of node and client certificates.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use chrono::DateTime;
use clap::{Args, Subcommand};

use super::exit::Outcome;
use super::output;
use crate::client::NodeArgs;
use crate::output::tell;
use starling_admin::client::{problem, send};
use starling_admin::errors::WrongUsage;
use starling_tls::issue::{self, Authority, Issued, PrivateKey, Wanted};
use starling_tls::{Kind, PUBLIC, SECRET, certificate_in, write_file};
use starling_types::shell;
use starling_types::{NodeId, Serial};

/// The base name of the certificate authority's files.
const AUTHORITY: &str = "authority";

/// Create the cluster's certificate authority, and certificates of nodes and clients
#[derive(Debug, Subcommand)]
pub(super) enum CertCommand {
    /// Create the cluster's certificate authority, which signs all other certificates
    Init(InitArgs),
    /// Make a certificate for a node, and print the settings that use it
    Node(NodeCertArgs),
    /// Make a certificate for a client
    Client(ClientCertArgs),
    /// Revoke a certificate on all nodes
    Revoke(RevokeArgs),
}

/// Where the files are.
#[derive(Args, Debug)]
struct Folder {
    /// The folder with the certificate authority's files. New files are written there too
    #[arg(long, value_name = "DIR", default_value = "starling-certs")]
    dir: PathBuf,
    /// Replace files that are there already
    #[arg(long)]
    force: bool,
}

/// Creates the cluster's certificate authority. Keep its key, authority-key.pem, off the nodes. Only nodes that accept
/// invited nodes need it.
#[derive(Args, Debug)]
pub(super) struct InitArgs {
    #[command(flatten)]
    folder: Folder,
    /// For how many days it is valid
    #[arg(long, default_value_t = 3_650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Makes a certificate for a node, and prints the settings that use it. Every node needs its own.
#[derive(Args, Debug)]
pub(super) struct NodeCertArgs {
    /// The node's id
    name: String,
    /// Where clients reach it: names and IP addresses, with commas. localhost and loopback are always included
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    address: Vec<String>,
    /// For how many days it is valid
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    #[command(flatten)]
    folder: Folder,
}

/// Makes a certificate for a client. Its rights are those of the token that was created with `--certificate NAME`.
#[derive(Args, Debug)]
pub(super) struct ClientCertArgs {
    /// The client's name
    name: String,
    /// For how many days it is valid
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    #[command(flatten)]
    folder: Folder,
}

/// Revokes a certificate. Returns once every node that is up rejects it, on open connections too.
#[derive(Args, Debug)]
pub(super) struct RevokeArgs {
    /// The certificate's serial number, or its file
    serial: String,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(command: CertCommand) -> anyhow::Result<Outcome> {
    match command {
        CertCommand::Init(args) => init(&args),
        CertCommand::Node(args) => make_for_node(&args),
        CertCommand::Client(args) => make_for_client(&args),
        CertCommand::Revoke(args) => revoke(&args).await,
    }
}

fn init(args: &InitArgs) -> anyhow::Result<Outcome> {
    let folder = &args.folder;
    fs::create_dir_all(&folder.dir)
        .with_context(|| format!("can't make the folder {}", folder.dir.display()))?;
    let key = PrivateKey::generate()?;
    let mut authority = issue::authority(&key, args.days)?;
    let before = fs::read_to_string(folder.file(AUTHORITY)).unwrap_or_default();
    authority.certificate += &before;
    let (certificate, key) = folder.write(AUTHORITY, &authority, &key)?;
    tell!("the cluster's authority, valid until {}: {}", day(&authority), certificate.display());
    tell!("its key, which makes certificates: {}", key.display());
    if before.is_empty() {
        tell!("next, for each node: starling cert node ID --address HOST{}", folder.flag());
    } else {
        tell!(
            "the previous certificate authority stays in that file, so its certificates remain valid"
        );
        tell!(
            "next, copy the file to all nodes and clients, and only then renew their certificates: see docs/security.md"
        );
    }
    Ok(Outcome::Done)
}

fn make_for_node(args: &NodeCertArgs) -> anyhow::Result<Outcome> {
    let id = NodeId::new(&args.name).map_err(|error| WrongUsage(error.to_string()))?;
    let addresses: Vec<String> = args.address.iter().map(|address| address.trim().into()).collect();
    let wanted =
        Wanted { kind: Kind::Node, name: id.as_str(), addresses: &addresses, days: args.days };
    let (certificate, key) = args.folder.make(&wanted)?;
    let certificate = absolute(&certificate)?;
    let key = absolute(&key)?;
    let mut tls = toml::Table::new();
    tls.insert("certificate".into(), certificate.into());
    tls.insert("key".into(), key.into());
    tls.insert("authority".into(), absolute(&args.folder.file(AUTHORITY))?.into());
    let settings = toml::Table::from_iter([("tls".to_owned(), toml::Value::Table(tls))]);
    tell!("settings of {id}:");
    output::write(toml::to_string(&settings)?.as_bytes())?;
    Ok(Outcome::Done)
}

fn make_for_client(args: &ClientCertArgs) -> anyhow::Result<Outcome> {
    // The name is also used as a file name.
    let name = NodeId::new(&args.name);
    let name = name.map_err(|_| {
        WrongUsage(
            "a client's name is 1 to 128 of A-Z a-z 0-9 . _ -, the first a letter or digit".into(),
        )
    })?;
    let wanted =
        Wanted { kind: Kind::Client, name: name.as_str(), addresses: &[], days: args.days };
    let (certificate, key) = args.folder.make(&wanted)?;
    tell!("to use it with commands:");
    let authority = shell::quote(absolute(&args.folder.file(AUTHORITY))?);
    output::write_line(&format!(
        "--ca {authority} --client-certificate {} --client-key {}",
        shell::quote(absolute(&certificate)?),
        shell::quote(absolute(&key)?)
    ))?;
    Ok(Outcome::Done)
}

async fn revoke(args: &RevokeArgs) -> anyhow::Result<Outcome> {
    let serial = match Serial::new(&args.serial) {
        Ok(serial) => serial,
        Err(error) => {
            let subject = certificate_in(Path::new(&args.serial))
                .map_err(|_| WrongUsage(format!("{}: {error}; or name its file", args.serial)))?;
            subject.serial
        }
    };
    let client = args.node.client()?;
    let answer = send(client.request("DELETE", &format!("/v1/certificates/{serial}"))).await?;
    if !answer.status.is_success() {
        return Err(problem(&answer));
    }
    output::write_line(&format!("{serial} is revoked: every node that is up refuses it"))?;
    Ok(Outcome::Done)
}

impl Folder {
    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.pem"))
    }

    fn key_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}-key.pem"))
    }

    /// The `--dir` flag for suggested commands. Empty for the default folder.
    fn flag(&self) -> String {
        match self.dir == Path::new("starling-certs") {
            true => String::new(),
            false => format!(" --dir {}", shell::quote(&self.dir)),
        }
    }

    fn authority(&self) -> anyhow::Result<Authority> {
        let certificate = self.file(AUTHORITY);
        let key = self.key_file(AUTHORITY);
        let read = |path: &Path| {
            fs::read(path).with_context(|| {
                let path = path.display();
                format!(
                    "can't read {path}; make the authority first, with: starling cert init{}",
                    self.flag()
                )
            })
        };
        Ok(Authority::open(&certificate, &read(&certificate)?, &key, &read(&key)?)?)
    }

    /// Creates a certificate with a new key, and reports it to the user.
    fn make(&self, wanted: &Wanted<'_>) -> anyhow::Result<(PathBuf, PathBuf)> {
        self.refuse_files_of_others(wanted.name)?;
        let authority = self.authority()?;
        let key = PrivateKey::generate()?;
        let issued = authority.issue(wanted, &key.public())?;
        let before = certificate_in(&self.file(wanted.name)).ok().map(|subject| subject.serial);
        let files = self.write(wanted.name, &issued, &key)?;
        tell!("{}: serial number {}, valid until {}", wanted.name, issued.serial, day(&issued));
        if let Some(serial) = before {
            tell!(
                "the previous certificate remains valid; if its key has leaked: starling cert revoke {serial}"
            );
        }
        Ok(files)
    }

    /// Refuses a name whose files would replace the certificate authority, or the key of another certificate. `--force`
    /// does not allow that, because a replaced key is lost.
    fn refuse_files_of_others(&self, name: &str) -> Result<(), WrongUsage> {
        let owner = match name.strip_suffix("-key") {
            Some(owner) if self.file(owner).exists() => format!("the certificate {owner}"),
            _ if name == AUTHORITY => "the certificate authority".to_owned(),
            _ => return Ok(()),
        };
        let file = self.file(name);
        Err(WrongUsage(format!("{} belongs to {owner}; choose another name", file.display())))
    }

    /// Writes both files, or neither if one is there already.
    fn write(
        &self,
        name: &str,
        issued: &Issued,
        key: &PrivateKey,
    ) -> anyhow::Result<(PathBuf, PathBuf)> {
        let certificate = self.file(name);
        let key_file = self.key_file(name);
        let there = [&certificate, &key_file].into_iter().find(|file| file.exists());
        if let Some(file) = there.filter(|_| !self.force) {
            let why = format!("{} is there already; --force replaces it", file.display());
            return Err(WrongUsage(why).into());
        }
        write_file(&key_file, key.to_pem().as_bytes(), SECRET)?;
        write_file(&certificate, issued.certificate.as_bytes(), PUBLIC)?;
        Ok((certificate, key_file))
    }
}

fn day(issued: &Issued) -> String {
    let end = DateTime::from_timestamp_secs(issued.not_after);
    end.map_or_else(|| "for ever".into(), |end| end.date_naive().to_string())
}

/// Settings need absolute paths, because they may be read from another folder.
fn absolute(path: &Path) -> anyhow::Result<String> {
    let path = path.canonicalize().with_context(|| format!("can't find {}", path.display()))?;
    path.into_os_string().into_string().ok().context("the path must be UTF-8")
}
