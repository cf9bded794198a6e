//! Which nodes are to run, and on which ports.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, bail};

use starling_admin::errors::WrongUsage;
use starling_types::SiteName;

/// A cluster knows at most seven others.
const MOST_SITES: usize = 8;

/// The limit of nodes at each site.
pub(super) const MOST_NODES: u16 = 128;

/// One node that is to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodePlan {
    pub(super) site: Option<SiteName>,
    pub(super) id: String,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// The node's name among all sites, which is also the path of its folder.
impl fmt::Display for NodePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.site {
            Some(site) => write!(f, "{site}/{}", self.id),
            None => f.write_str(&self.id),
        }
    }
}

/// All nodes that are to run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) base_port: u16,
    /// Empty for a single cluster.
    pub(super) sites: Vec<SiteName>,
    /// First the founders of all sites, then the added nodes.
    nodes: Vec<NodePlan>,
    founders: usize,
}

impl Plan {
    /// Plans `per_site` nodes for each site. HTTP ports are 10 apart, and continue from one site to the next.
    pub(super) fn new(
        per_site: u16,
        base_port: u16,
        sites: Vec<SiteName>,
    ) -> Result<Self, WrongUsage> {
        let are_distinct = sites.iter().collect::<BTreeSet<_>>().len() == sites.len();
        if sites.len() == 1 || sites.len() > MOST_SITES || !are_distinct {
            let message =
                format!("--sites takes 2 to {MOST_SITES} different names, such as fra,nyc");
            return Err(WrongUsage(message));
        }
        let count = per_site * sites.len().max(1) as u16;
        let highest = u32::from(base_port) + 10 * u32::from(count - 1) + 1;
        if base_port == 0 || highest > u32::from(u16::MAX) {
            let message = format!("--base-port {base_port} leaves no room for {count} nodes");
            return Err(WrongUsage(message));
        }
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let node = |index: u16| NodePlan {
            site: sites.get(usize::from(index / per_site)).cloned(),
            id: format!("node-{}", index % per_site + 1),
            http: address(base_port + 10 * index),
            peer: address(base_port + 10 * index + 1),
        };
        Ok(Self { base_port, nodes: (0..count).map(node).collect(), sites, founders: count.into() })
    }

    /// The plan of a single cluster that has `count` nodes beside its founders.
    pub(super) fn with_added(&self, count: u16) -> Result<Self, WrongUsage> {
        if count == 0 {
            return Ok(self.clone());
        }
        if !self.sites.is_empty() {
            return Err(WrongUsage(
                "--add is for a cluster without --sites; use scripts/cluster.sh for sites".into(),
            ));
        }
        match count.saturating_add(self.founders as u16) {
            all @ ..=MOST_NODES => {
                Ok(Self { founders: self.founders, ..Self::new(all, self.base_port, Vec::new())? })
            }
            all => Err(WrongUsage(format!(
                "that makes {all} nodes, and a dev cluster has at most {MOST_NODES}"
            ))),
        }
    }

    /// The nodes that join the cluster after it has formed.
    pub(super) fn added(&self) -> &[NodePlan] {
        &self.nodes[self.founders..]
    }

    pub(super) fn nodes(&self) -> &[NodePlan] {
        &self.nodes
    }

    /// The founders of one cluster.
    pub(super) fn nodes_of(&self, site: Option<&SiteName>) -> impl Iterator<Item = &NodePlan> {
        self.nodes[..self.founders].iter().filter(move |node| node.site.as_ref() == site)
    }
}

/// Finds out before the nodes are started whether their ports are free.
pub(super) fn check_ports(nodes: &[NodePlan]) -> anyhow::Result<()> {
    for node in nodes {
        check_port(node.http, node, "HTTP")?;
        check_port(node.peer, node, "peer")?;
    }
    Ok(())
}

fn check_port(address: SocketAddr, node: &NodePlan, what: &str) -> anyhow::Result<()> {
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let port = address.port();
            bail!("port {port}, {node}'s {what} port, is taken; choose others with --base-port")
        }
        Err(error) => Err(error).with_context(|| format!("can't listen on {address}")),
    }
}
