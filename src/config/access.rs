//! The settings that decide who gets in, and the starts that they forbid.
//!
//! These checks run later than the others, because a node may inherit `auth` from its cluster.

use super::error::{Origin, Problem, SettingError, SettingsErrors};
use super::settings::{Secret, Settings};
use starling_protocol::cluster::ClusterState;
use starling_types::{AuthMode, GUARD_SINCE};

/// The secret of the examples in `config/`.
const PLACEHOLDER: &str = "replace-me: 16 bytes or more";

const CHOOSE_AUTH: &str = "Add `--auth enforce` or STARLING_AUTH=enforce, so that clients need a token. If running \
    clients have none yet, use `warn`. With `warn` or `off`, anybody who reaches a port can read and delete everything";

const GET_CREDENTIALS: &str = "Give all nodes the same STARLING_CLUSTER_SECRET, made with `head -c 32 /dev/urandom | \
    base64`, or use TLS. The placeholder and \"\" don't count. A running cluster gets its first secret as \
    [\"\", \"SECRET\"]: see docs/security.md";

const BRING_CREDENTIALS: &str = "If this node has run with TLS, start it with those settings again, such as its \
    `--config`. Otherwise set STARLING_CLUSTER_SECRET to the secret that the other nodes have";

fn is_placeholder(secret: &Secret) -> bool {
    secret.as_bytes() == PLACEHOLDER.as_bytes()
}

impl Settings {
    /// Whether other machines can reach one of the ports.
    pub fn listens_beyond_loopback(&self) -> bool {
        [self.http, self.peer].iter().any(|address| !address.ip().to_canonical().is_loopback())
    }

    /// The secrets that this node can prove to its peers.
    pub fn provable_secrets(&self) -> impl Iterator<Item = &[u8]> {
        let secrets = self.cluster_secrets.iter().flatten();
        secrets.filter(|secret| !is_placeholder(secret)).map(Secret::as_bytes)
    }

    /// Whether this node has a certificate or a secret.
    pub fn has_credentials(&self) -> bool {
        self.tls.certificate.is_some() || self.provable_secrets().next().is_some()
    }

    /// Whether this node works only with proven peers while it knows no cluster. Otherwise a stranger could hand it a
    /// cluster state, and with it the stranger's `auth`.
    pub fn requires_proof_at_first(&self) -> bool {
        match self.auth {
            Some(auth) => auth == AuthMode::Enforce,
            None => self.provable_secrets().next().is_some(),
        }
    }

    /// Whether an empty node with these settings may form a cluster.
    pub fn may_found(&self) -> bool {
        self.join.is_empty() || self.expected_nodes.is_some()
    }

    /// A warning if a secret is the placeholder from the examples.
    pub fn placeholder(&self) -> Option<&'static str> {
        self.cluster_secrets.iter().flatten().any(is_placeholder).then_some(
            "`cluster.secret`: is the placeholder of the examples, which everybody knows; make a secret with \
             `head -c 32 /dev/urandom | base64`, and give it to all nodes",
        )
    }

    /// Checks a node that has no cluster to inherit `auth` from.
    ///
    /// # Errors
    /// The node would be open to a network by default.
    pub fn check_own_auth(&self) -> Result<(), SettingsErrors> {
        if self.auth.is_none() && self.listens_beyond_loopback() {
            let why = "this node listens beyond loopback, and no cluster has passed on its own";
            return refuse("auth", format!("must be set, because {why}. {CHOOSE_AUTH}"));
        }
        Ok(())
    }

    /// Checks an empty node, which has to form or join a cluster.
    ///
    /// # Errors
    /// The node could not work with the nodes that it names.
    pub fn check_first_credentials(&self) -> Result<(), SettingsErrors> {
        let is_alone = match self.expected_nodes {
            Some(expected) => expected == 1,
            None => self.named_peers().is_empty(),
        };
        if self.auth == Some(AuthMode::Enforce) && !is_alone {
            return self.require_credentials(GET_CREDENTIALS);
        }
        Ok(())
    }

    /// Checks a node that is about to join a cluster.
    ///
    /// # Errors
    /// The node would be more open than its operator may expect.
    pub fn check_as_candidate(&self, state: &ClusterState) -> Result<(), SettingsErrors> {
        if self.auth.is_none() && self.has_credentials() && state.features.level() < GUARD_SINCE {
            let why = "the cluster passes on its own only after the upgrade to 0.7.0 is finished";
            let step = "Start this node with the members' value, such as `--auth enforce`";
            return refuse("auth", format!("must be set, because {why}. {step}"));
        }
        self.check_as_member(state)
    }

    /// Checks a node against the state of its cluster.
    ///
    /// # Errors
    /// The node would be open to a network by default, or its peers would refuse it.
    pub fn check_as_member(&self, state: &ClusterState) -> Result<(), SettingsErrors> {
        let guard = state.features.guard();
        if guard.auth.is_none() {
            self.check_own_auth()?;
        }
        if guard.requires_proof && state.all_nodes().any(|node| node.id != self.id) {
            self.require_credentials(BRING_CREDENTIALS)?;
        }
        Ok(())
    }

    fn require_credentials(&self, advice: &str) -> Result<(), SettingsErrors> {
        if self.has_credentials() {
            return Ok(());
        }
        let why = "nodes that enforce tokens have to prove to each other who they are";
        refuse(
            "cluster.secret",
            format!("must be set, or tls.certificate, because {why}. {advice}"),
        )
    }
}

fn refuse(key: &str, message: String) -> Result<(), SettingsErrors> {
    let problem = Problem::Clash(message);
    SettingsErrors::check(vec![SettingError { origin: Origin::Default, key: key.into(), problem }])
}
