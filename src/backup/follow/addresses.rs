//! The nodes that a follower asks: those that it was given, and then the other members.

use std::cell::RefCell;

use anyhow::ensure;

use starling_admin::client::{Client, Endpoints};
use starling_admin::errors::WrongUsage;
use starling_api::cluster::{ClusterView, NodeRole};

pub(super) struct Addresses<'a> {
    pub endpoints: &'a Endpoints,
    given: Vec<String>,
    /// The URLs of the other members.
    members: RefCell<Vec<String>>,
    clients: RefCell<Vec<Client>>,
}

impl<'a> Addresses<'a> {
    pub(super) fn new(endpoints: &'a Endpoints) -> anyhow::Result<Self> {
        let given = endpoints.urls();
        ensure!(!given.is_empty(), WrongUsage("--node needs the address of a node".into()));
        let addresses =
            Self { endpoints, given, members: RefCell::default(), clients: RefCell::default() };
        addresses.connect().map(|()| addresses)
    }

    /// Makes new clients. That reads the token and the certificates again, which may have been renewed.
    pub(super) fn connect(&self) -> anyhow::Result<()> {
        let members = self.members.borrow();
        let clients = self.given.iter().chain(&*members).map(|url| self.endpoints.client_at(url));
        self.clients.replace(clients.collect::<anyhow::Result<_>>()?);
        Ok(())
    }

    pub(super) fn learn(&self, view: &ClusterView) -> anyhow::Result<()> {
        let members = view.nodes.iter().filter(|node| node.role == NodeRole::Member);
        let mut urls = Vec::from_iter(
            members.filter_map(|node| Some(self.endpoints.url_of(node.http.as_ref()?))),
        );
        urls.retain(|url| !self.given.contains(url));
        if self.members.replace(urls.clone()) == urls { Ok(()) } else { self.connect() }
    }

    /// All nodes, for a backup.
    pub(super) fn all(&self) -> Endpoints {
        let node = [&self.given[..], &self.members.borrow()].concat().join(",");
        // A lone node may be reachable only at the address that was given.
        if self.members.borrow().len() < 2 {
            self.endpoints.clone()
        } else {
            Endpoints { node, ..self.endpoints.clone() }
        }
    }

    /// The client for a turn. Turns go round all nodes.
    pub(super) fn client(&self, turn: usize) -> Client {
        let clients = self.clients.borrow();
        clients[turn % clients.len()].clone()
    }

    /// Whether the operator has named this turn's node. Another cluster may have taken over the address of a member.
    pub(super) fn is_given(&self, turn: usize) -> bool {
        turn % self.clients.borrow().len() < self.given.len()
    }
}
