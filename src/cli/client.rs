//! The flags that say which nodes a command asks, and how.

use std::path::PathBuf;

use clap::Args;
use starling_client::Answer;

use crate::exit::CODES;
use crate::output::tell;
use crate::terminal;
use starling_admin::access::Access;
use starling_admin::client::{Client, Endpoints};
use starling_admin::scheme::{SchemeRule, has_tls};
use starling_tls::PairFiles;

/// Which nodes are asked.
#[derive(Args, Debug)]
#[command(after_help = CODES)]
pub(super) struct NodeArgs {
    /// Address of a node, or several separated by commas: the first one that answers is used. With a token,
    /// HOST:PORT means https, except on loopback. Write http:// to reach all nodes of a cluster without TLS
    #[arg(long, value_name = "URL,...", env = "STARLING_NODE", default_value = "127.0.0.1:7070")]
    node: String,
    #[command(flatten)]
    access: AccessArgs,
}

/// Flags for TLS and authentication.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct AccessArgs {
    /// The certificates to trust for https, such as the authority.pem of `starling cert` [default: those that
    /// this machine trusts]
    #[arg(long, value_name = "FILE", env = "STARLING_CA", hide_env_values = true)]
    ca: Option<PathBuf>,
    /// A file with the token to send; or put the token itself into STARLING_TOKEN
    #[arg(long, value_name = "FILE", env = "STARLING_TOKEN_FILE", hide_env_values = true)]
    token_file: Option<PathBuf>,
    /// The client certificate to present, as made by `starling cert client`
    #[arg(long, value_name = "FILE", requires = "client_key")]
    #[arg(env = "STARLING_CLIENT_CERTIFICATE", hide_env_values = true)]
    client_certificate: Option<PathBuf>,
    /// The private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "client_certificate")]
    #[arg(env = "STARLING_CLIENT_KEY", hide_env_values = true)]
    client_key: Option<PathBuf>,
}

pub(super) fn connect(nodes: &str, access: &Access) -> anyhow::Result<Client> {
    Client::new(nodes, access, terminal::progress())
}

impl NodeArgs {
    pub(super) fn endpoints(&self) -> Endpoints {
        Endpoints {
            node: self.node.clone(),
            access: self.access.files(),
            progress: terminal::progress(),
        }
    }

    pub(super) fn client(&self) -> anyhow::Result<Client> {
        self.endpoints().client()
    }

    /// Builds a client for a request that has a token in its body.
    pub(super) fn client_for_token(&self) -> anyhow::Result<Client> {
        let access = self.access.files();
        let rule = SchemeRule { has_token: true, ..access.scheme_rule() };
        let nodes = self.node.split(',').map(str::trim).filter(|node| !node.is_empty());
        let urls: Vec<String> = nodes.map(|node| rule.url(node)).collect();
        connect(&urls.join(","), &access)
    }

    /// Builds the client for `starling verify`. It sends each request once to one node, without retries or failover.
    pub(super) fn each_alone(&self) -> anyhow::Result<starling_verify::Nodes> {
        let access = self.access.files();
        let urls = self.endpoints().urls();
        let tls = if has_tls(&urls) { access.tls()? } else { starling_tls::trust::nobody() };
        starling_verify::Nodes::new(urls, access.token()?, tls)
    }
}

impl AccessArgs {
    pub(super) fn files(&self) -> Access {
        let pair = self.client_certificate.clone().zip(self.client_key.clone());
        Access {
            ca: self.ca.clone(),
            token_file: self.token_file.clone(),
            client_pair: pair.map(|(certificate, key)| PairFiles { certificate, key }),
        }
    }
}

/// Shows the ETag of a response on stderr.
pub(super) fn show_etag(answer: &Answer) {
    if let Some(etag) = answer.header("etag") {
        tell!("etag: {etag}");
    }
}

/// Shows the context of a response on stderr.
pub(super) fn show_context(answer: &Answer) {
    if let Some(context) = answer.header("starling-context") {
        tell!("context: {context}");
    }
}
