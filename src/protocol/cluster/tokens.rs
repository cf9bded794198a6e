//! The callers that the cluster knows: those with a token, and those with a client's certificate.
//!
//! Each node has a token of its own with all rights, in a file on its machine. It comes with the node, and goes with it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::features::Features;
use super::{ChangeError, ClusterState};
use crate::bearer::{AdminToken, BearerToken, TokenHash};
use crate::tagged::Tagged;
use starling_types::{
    ACCESS_SINCE, Bucket, BucketPattern, CallerName, FeatureLevel, Limit, Limits, NodeId,
    RENEWAL_SINCE, Right, Rights, TokenId,
};

/// The number of the field with them.
const TOKENS: u32 = 5;

/// The number of the field with their tenancies.
const TENANCIES: u32 = 43;

/// How many there can be: every node has all of them in memory, and each change of the cluster state sends them.
const MAX_TOKENS: usize = 1_000;

/// How long those that have expired are kept at least, in ms: a week.
const EXPIRED_FOR_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// How many valid tokens can have one name: the old one, and the one that replaces it.
const MOST_OF_ONE_NAME: usize = 2;

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// Who a token belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// Whoever it was made for.
    Named(CallerName),
    /// Whoever administers this node's machine.
    Node(NodeId),
}

impl Holder {
    /// The name of its tokens.
    pub fn name(&self) -> Cow<'_, str> {
        match self {
            Self::Named(name) => name.as_str().into(),
            Self::Node(node) => format!("admin-token of {node}").into(),
        }
    }
}

/// What a caller may do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Which kinds of work.
    rights: Rights,
    /// In which buckets.
    buckets: Vec<BucketPattern>,
    /// It has its own field of the cluster state, because the bytes of a released field never change.
    #[serde(skip)]
    tenancy: Tenancy,
}

/// The options that keep a token's holder apart from other tenants. Since feature level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    /// All tokens of one name have the same limits.
    pub limits: Limits,
    /// The rights hold only for keys that begin with this.
    pub prefix: Option<String>,
    /// The names and figures of other buckets are hidden. Always true with a prefix.
    pub is_isolated: bool,
}

/// One caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEntry {
    /// Who it is.
    pub holder: Holder,
    /// What its token is recognised by.
    pub hash: TokenHash,
    /// What it may do.
    pub grant: Grant,
    /// Until when, in ms since 1970; `None`: without end.
    pub expires_ms: Option<u64>,
    /// The name in the client's certificate that stands for the token.
    pub certificate: Option<CallerName>,
    /// When it was made, in ms since 1970.
    pub created_ms: u64,
}

/// All callers, by the ids of their tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<TokenId, Arc<TokenEntry>>", into = "BTreeMap<TokenId, Arc<TokenEntry>>")]
pub struct Tokens {
    entries: BTreeMap<TokenId, Arc<TokenEntry>>,
    /// The ids of those that have a certificate. Of two with the same one, the one that is valid for longer.
    by_certificate: BTreeMap<CallerName, TokenId>,
}

/// Why tokens were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The rights and the buckets don't go together.
    #[error(transparent)]
    Grant(#[from] GrantError),
    /// Too many tokens have the name.
    #[error(
        "the name {0} is taken: two tokens can share a name, once the upgrade of the cluster is finished; \
         choose another name, or revoke a token"
    )]
    NameTaken(CallerName),
    /// Another token has the certificate.
    #[error("the certificate {0} belongs to another token already; revoke that one first")]
    CertificateTaken(CallerName),
    /// There is none with this id.
    #[error("there is no token {0}; GET /v1/tokens lists those there are")]
    Unknown(TokenId),
    /// Nobody could make another one.
    #[error("{0} is the last token with admin; make another one with admin first")]
    LastAdmin(TokenId),
    /// There are too many.
    #[error("there are {MAX_TOKENS} tokens, which is the most; revoke those that nobody needs")]
    TooMany,
}

/// Why rights and buckets make no [`Grant`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// Administrators see everything.
    #[error("admin holds for all buckets: give \"buckets\": [\"*\"], or leave admin out")]
    AdminOfSome,
    /// It would be good for nothing.
    #[error("`buckets` names none; name some, or give [\"*\"] for all")]
    NoBuckets,
    /// More than anybody can keep an eye on.
    #[error(
        "`buckets` has more than {} patterns; use beginnings of names, as in logs-*",
        Grant::MAX_BUCKETS
    )]
    TooManyBuckets,
    /// An administrator could make itself another token.
    #[error("admin sees everything: leave out prefix and isolated, or leave admin out")]
    IsolatedAdmin,
    /// An empty prefix is likely a variable that was not set, and would allow all keys.
    #[error("a prefix has 1 to {} bytes; leave it out to allow all keys", Grant::MAX_PREFIX_BYTES)]
    Prefix,
    /// Records don't know their writer.
    #[error("only a bucket can have the limit stored_bytes; set it on the token's buckets")]
    Quota,
}

impl Grant {
    const MAX_BUCKETS: usize = 100;
    const MAX_PREFIX_BYTES: usize = 256;

    /// Checks that they go together.
    ///
    /// # Errors
    /// [`GrantError`].
    pub fn new(rights: Rights, buckets: Vec<BucketPattern>) -> Result<Self, GrantError> {
        if buckets.is_empty() {
            return Err(GrantError::NoBuckets);
        }
        if rights.have(Right::Admin) && !buckets.iter().all(BucketPattern::is_all) {
            return Err(GrantError::AdminOfSome);
        }
        if buckets.len() > Self::MAX_BUCKETS {
            return Err(GrantError::TooManyBuckets);
        }
        Ok(Self { rights, buckets, tenancy: Tenancy::default() })
    }

    /// Confines it to the keys with a prefix, or only hides other buckets from it.
    ///
    /// # Errors
    /// [`GrantError`].
    pub fn isolated(mut self, prefix: Option<String>) -> Result<Self, GrantError> {
        if self.has(Right::Admin) {
            return Err(GrantError::IsolatedAdmin);
        }
        if prefix.as_ref().is_some_and(|it| !(1..=Self::MAX_PREFIX_BYTES).contains(&it.len())) {
            return Err(GrantError::Prefix);
        }
        (self.tenancy.prefix, self.tenancy.is_isolated) = (prefix, true);
        Ok(self)
    }

    /// Its limits, its prefix, and whether it is isolated.
    pub const fn tenancy(&self) -> &Tenancy {
        &self.tenancy
    }

    /// Everything.
    pub fn all() -> Self {
        Self {
            rights: Rights::all(),
            buckets: vec![BucketPattern::all()],
            tenancy: Tenancy::default(),
        }
    }

    /// Whether it allows this kind of work at all.
    pub fn has(&self, right: Right) -> bool {
        self.rights.have(right)
    }

    /// Whether it holds in a bucket.
    pub fn is_for(&self, bucket: &Bucket) -> bool {
        self.buckets.iter().any(|pattern| pattern.has(bucket))
    }

    /// Whether it holds in every bucket.
    pub fn is_for_all(&self) -> bool {
        self.buckets.iter().any(BucketPattern::is_all)
    }

    /// The rights.
    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    /// The buckets.
    pub fn buckets(&self) -> &[BucketPattern] {
        &self.buckets
    }
}

impl TokenEntry {
    /// Whether it has expired.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Whether somebody should renew it: less than 14 days and less than a quarter of its life are left. Tokens for a
    /// day or less are meant to expire. The alert `StarlingTokenExpires` has the same rule.
    pub fn expires_soon(&self, now_ms: u64) -> bool {
        let Some(expires_ms) = self.expires_ms.filter(|_| !self.is_expired(now_ms)) else {
            return false;
        };
        let life_ms = expires_ms.saturating_sub(self.created_ms);
        life_ms > DAY_MS && expires_ms - now_ms < (14 * DAY_MS).min(life_ms / 4)
    }

    /// Whether it is valid for longer than another token.
    pub fn outlives(&self, other: &Self) -> bool {
        self.expires_ms.unwrap_or(u64::MAX) > other.expires_ms.unwrap_or(u64::MAX)
    }

    /// What people call it.
    pub fn name(&self) -> String {
        self.holder.name().into_owned()
    }
}

impl From<BTreeMap<TokenId, Arc<TokenEntry>>> for Tokens {
    fn from(entries: BTreeMap<TokenId, Arc<TokenEntry>>) -> Self {
        let mut by_certificate = BTreeMap::new();
        for (id, entry) in &entries {
            let Some(certificate) = &entry.certificate else { continue };
            let chosen = by_certificate.entry(certificate.clone()).or_insert(*id);
            if entry.outlives(&entries[&*chosen]) {
                *chosen = *id;
            }
        }
        Self { entries, by_certificate }
    }
}

impl From<Tokens> for BTreeMap<TokenId, Arc<TokenEntry>> {
    fn from(tokens: Tokens) -> Self {
        tokens.entries
    }
}

impl Tokens {
    /// Reads the tokens from the fields of a cluster state.
    pub(super) fn in_fields(fields: &Tagged) -> Self {
        let mut tokens: Self = fields.get(TOKENS).unwrap_or_default();
        for (id, tenancy) in fields.get::<Vec<(TokenId, Tenancy)>>(TENANCIES).unwrap_or_default() {
            if let Some(entry) = tokens.entries.get_mut(&id) {
                Arc::make_mut(entry).grant.tenancy = tenancy;
            }
        }
        tokens
    }

    fn tenancies(&self) -> Vec<(TokenId, &Tenancy)> {
        let all = self.iter().map(|(id, entry)| (id, &entry.grant.tenancy));
        all.filter(|(_, tenancy)| **tenancy != Tenancy::default()).collect()
    }

    /// Changes the limits of a token, and of the other tokens with its name.
    ///
    /// # Errors
    /// [`TokenError::Unknown`], and [`GrantError::Quota`].
    pub fn change_limits(
        &mut self,
        id: TokenId,
        change: impl FnOnce(Limits) -> Limits,
    ) -> Result<(), TokenError> {
        let named = Arc::clone(self.get(id).ok_or(TokenError::Unknown(id))?);
        let limits = change(named.grant.tenancy.limits);
        if limits.get(Limit::StoredBytes).is_some() {
            return Err(GrantError::Quota.into());
        }
        for entry in self.entries.values_mut().filter(|entry| entry.holder == named.holder) {
            Arc::make_mut(entry).grant.tenancy.limits = limits;
        }
        Ok(())
    }

    /// The entry with this id.
    pub fn get(&self, id: TokenId) -> Option<&Arc<TokenEntry>> {
        self.entries.get(&id)
    }

    /// The entry that a token proves; `None` if it was revoked, or never there.
    pub fn proven_by(&self, token: &BearerToken) -> Option<&Arc<TokenEntry>> {
        self.get(token.id()).filter(|entry| entry.hash.is_of(token))
    }

    /// The entry that a client's certificate stands for.
    pub fn of_certificate(&self, name: &CallerName) -> Option<(TokenId, &Arc<TokenEntry>)> {
        let id = *self.by_certificate.get(name)?;
        self.get(id).map(|entry| (id, entry))
    }

    /// All of them, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (TokenId, &Arc<TokenEntry>)> {
        self.entries.iter().map(|(id, entry)| (*id, entry))
    }

    /// The token of a node's machine.
    pub fn of_node(&self, node: &NodeId) -> Option<AdminToken> {
        let is_its = |entry: &TokenEntry| matches!(&entry.holder, Holder::Node(of) if of == node);
        let found = self.iter().find(|(_, entry)| is_its(entry));
        found.map(|(id, entry)| AdminToken { id, hash: entry.hash })
    }

    /// Adds one, and removes expired tokens that have its name or certificate. Other expired tokens stay for a while if
    /// there is space, so that their holders are told why they are refused.
    ///
    /// # Errors
    /// [`TokenError`] if its name or certificate is taken, or if there are too many.
    pub fn add(
        &mut self,
        id: TokenId,
        mut entry: TokenEntry,
        level: FeatureLevel,
    ) -> Result<(), TokenError> {
        if let Some(earlier) = self.entries.values().find(|other| other.holder == entry.holder) {
            entry.grant.tenancy.limits = earlier.grant.tenancy.limits;
        }
        let now_ms = entry.created_ms;
        let is_in_the_way = |other: &TokenEntry| {
            let certificate = other.certificate.as_ref();
            other.holder == entry.holder
                || certificate.is_some_and(|taken| entry.certificate.as_ref() == Some(taken))
        };
        let kept_ms = if self.entries.len() < MAX_TOKENS { EXPIRED_FOR_MS } else { 0 };
        let is_over = |other: &TokenEntry| {
            other.is_expired(now_ms)
                && (is_in_the_way(other) || other.is_expired(now_ms.saturating_sub(kept_ms)))
        };
        if self.entries.values().any(|other| is_over(other)) {
            self.change(|entries| entries.retain(|_, other| !is_over(other)));
        }
        let most = if level >= RENEWAL_SINCE { MOST_OF_ONE_NAME } else { 1 };
        if let Holder::Named(name) = &entry.holder
            && self.entries.values().filter(|other| other.holder == entry.holder).count() >= most
        {
            return Err(TokenError::NameTaken(name.clone()));
        }
        if let Some(certificate) = &entry.certificate
            && self
                .of_certificate(certificate)
                .is_some_and(|(_, other)| other.holder != entry.holder)
        {
            return Err(TokenError::CertificateTaken(certificate.clone()));
        }
        if self.entries.len() >= MAX_TOKENS {
            return Err(TokenError::TooMany);
        }
        self.change(|entries| drop(entries.insert(id, Arc::new(entry))));
        Ok(())
    }

    /// Removes one. A node whose own token is removed makes itself a new one.
    ///
    /// # Errors
    /// [`TokenError::Unknown`]. [`TokenError::LastAdmin`] if nobody but its holder could make another one at `now_ms`.
    pub fn revoke(&mut self, id: TokenId, now_ms: u64) -> Result<(), TokenError> {
        let revoked = self.get(id).ok_or(TokenError::Unknown(id))?;
        let is_admin =
            |entry: &TokenEntry| entry.grant.has(Right::Admin) && !entry.is_expired(now_ms);
        let is_last = !self.iter().any(|(other, entry)| other != id && is_admin(entry));
        if is_last && is_admin(revoked) && matches!(revoked.holder, Holder::Named(_)) {
            return Err(TokenError::LastAdmin(id));
        }
        self.change(|entries| drop(entries.remove(&id)));
        Ok(())
    }

    /// Sets the token of a node's machine, in place of the one before.
    pub fn set_admin(&mut self, node: &NodeId, token: AdminToken, now_ms: u64) {
        let before = self.of_node(node);
        if before == Some(token) {
            return;
        }
        let entry = TokenEntry {
            holder: Holder::Node(node.clone()),
            hash: token.hash,
            grant: Grant::all(),
            expires_ms: None,
            certificate: None,
            created_ms: now_ms,
        };
        self.change(|entries| {
            if let Some(before) = before {
                entries.remove(&before.id);
            }
            entries.insert(token.id, Arc::new(entry));
        });
    }

    /// Removes the tokens of nodes that are gone.
    fn retain_nodes(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.change(|entries| {
            entries.retain(|_, entry| match &entry.holder {
                Holder::Named(_) => true,
                Holder::Node(node) => is_there(node),
            });
        });
    }

    fn change(&mut self, change: impl FnOnce(&mut BTreeMap<TokenId, Arc<TokenEntry>>)) {
        let mut entries = std::mem::take(&mut self.entries);
        change(&mut entries);
        *self = Self::from(entries);
    }
}

impl Features {
    /// The callers that the cluster knows.
    pub fn tokens(&self) -> &Arc<Tokens> {
        &self.tokens
    }

    /// Changes them.
    ///
    /// # Errors
    /// That of `change`; then nothing is changed.
    pub fn change_tokens<E>(
        &mut self,
        change: impl FnOnce(&mut Tokens) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut tokens = Tokens::clone(&self.tokens);
        change(&mut tokens)?;
        if tokens != *self.tokens {
            self.set(TOKENS, &tokens);
            // The field does not exist below feature level 3.
            if tokens.tenancies() != self.tokens.tenancies() {
                self.set(TENANCIES, &tokens.tenancies());
            }
            self.tokens = Arc::new(tokens);
        }
        Ok(())
    }
}

impl ClusterState {
    /// Without the tokens of machines whose nodes are gone for good.
    pub(super) fn without_strangers(mut self) -> Self {
        let (nodes, transition) = (&self.nodes, &self.transition);
        let is_there = |id: &NodeId| {
            let joins = transition.as_ref().is_some_and(|transition| transition.node(id).is_some());
            joins || nodes.iter().any(|node| node.id == *id && node.role != super::Role::Lost)
        };
        let kept = self.features.change_tokens(|tokens| {
            tokens.retain_nodes(is_there);
            Ok::<(), ChangeError>(())
        });
        kept.expect("leaving out is always possible");
        self
    }
}

/// A state in which these nodes' machines have these tokens. Below the level that it takes, nothing changes.
pub fn with_admins(
    mut state: ClusterState,
    admins: &BTreeMap<NodeId, AdminToken>,
    now_ms: u64,
) -> ClusterState {
    if state.features.level() < ACCESS_SINCE {
        return state;
    }
    let set = state.features.change_tokens(|tokens| {
        admins.iter().for_each(|(node, token)| tokens.set_admin(node, *token, now_ms));
        Ok::<(), ChangeError>(())
    });
    set.expect("a node always gets its token");
    state
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bearer::SECRET_BYTES;
    use crate::cluster::features::tests::{formed, written};
    use crate::cluster::{edited, raised};

    fn token(id: u64) -> BearerToken {
        BearerToken::new(TokenId::new(id), [7; SECRET_BYTES])
    }

    fn entry(name: &str, grant: Grant) -> TokenEntry {
        TokenEntry {
            holder: Holder::Named(CallerName::new(name).expect("valid")),
            hash: token(name.len() as u64).hash(),
            grant,
            expires_ms: None,
            certificate: CallerName::new(&format!("{name}.crt")).ok(),
            created_ms: 5,
        }
    }

    fn of(right: Right, bucket: &str) -> Result<Grant, GrantError> {
        let rights = Rights::try_from(std::collections::BTreeSet::from([right]));
        Grant::new(rights.expect("one"), vec![bucket.parse().expect("a pattern")])
    }

    fn with(
        state: &ClusterState,
        id: u64,
        entry: &TokenEntry,
    ) -> Result<ClusterState, ChangeError> {
        edited(state, |features| {
            let add =
                |tokens: &mut Tokens| tokens.add(TokenId::new(id), entry.clone(), ACCESS_SINCE);
            features.change_tokens(add).map_err(ChangeError::from)
        })
    }

    #[test]
    fn expired_tokens_leave_a_full_table() {
        let mut tokens = Tokens::default();
        let mut add = |id: usize, created_ms| {
            let entry = TokenEntry {
                created_ms,
                expires_ms: Some(created_ms + 10),
                certificate: None,
                ..entry(&format!("t{id}"), Grant::all())
            };
            tokens.add(TokenId::new(id as u64), entry, ACCESS_SINCE)
        };
        (0..MAX_TOKENS).for_each(|id| add(id, 0).expect("there is space"));
        assert_eq!(add(MAX_TOKENS, 5), Err(TokenError::TooMany));
        assert_eq!(add(MAX_TOKENS, 20), Ok(()));
    }

    #[test]
    fn a_state_with_tokens_comes_back_whole_and_older_levels_have_none() {
        let ada = entry("ada", of(Right::Read, "logs-*").expect("they fit"));
        assert_eq!(with(&formed(), 1, &ada), Err(ChangeError::LevelTooLow));
        let state = raised(&formed(), FeatureLevel::new(1)).expect("higher");
        let next = with(&state, 1, &ada).expect("the name is free");
        let read: ClusterState = postcard::from_bytes(&written(&next)).expect("decodes");
        assert_eq!((read.stamp(), &read), (next.stamp(), &next));
        let certificate = ada.certificate.clone().expect("it has one");
        let (id, found) = read.features.tokens().of_certificate(&certificate).expect("there");
        assert_eq!((id, &**found), (TokenId::new(1), &ada));
        let taken =
            Err(ChangeError::Token(TokenError::NameTaken(CallerName::new("ada").expect("valid"))));
        assert_eq!(with(&next, 2, &ada), taken);
    }

    #[test]
    fn administrators_see_all_buckets_or_are_none() {
        assert_eq!(of(Right::Admin, "carts"), Err(GrantError::AdminOfSome));
        assert!(of(Right::Admin, "*").is_ok_and(|grant| grant.has(Right::Write)));
        let readers = of(Right::Read, "logs-*").expect("they fit");
        let is_for = |bucket: &str| readers.is_for(&Bucket::new(bucket).expect("valid"));
        assert!(is_for("logs-1") && !is_for("carts") && !readers.has(Right::Write));
    }

    #[test]
    fn expired_tokens_make_room() {
        let of_a_build = |name: &str, created_ms: u64| {
            let expires_ms = Some(created_ms + 100);
            TokenEntry { created_ms, expires_ms, ..entry(name, Grant::all()) }
        };
        let mut tokens = Tokens::default();
        tokens.add(TokenId::new(1), of_a_build("ci", 0), ACCESS_SINCE).expect("free");
        assert!(
            tokens.add(TokenId::new(2), of_a_build("ci", 99), ACCESS_SINCE).is_err(),
            "it is in use"
        );
        tokens
            .add(TokenId::new(2), of_a_build("ci", 100), ACCESS_SINCE)
            .expect("nobody uses the name");
        assert!(tokens.get(TokenId::new(1)).is_none());
        let forgotten = 200 + EXPIRED_FOR_MS;
        tokens
            .add(TokenId::new(3), of_a_build("other", forgotten - 1), ACCESS_SINCE)
            .expect("free");
        assert!(tokens.get(TokenId::new(2)).is_some(), "its holder is told that it has expired");
        tokens.add(TokenId::new(4), of_a_build("third", forgotten), ACCESS_SINCE).expect("free");
        assert!(tokens.get(TokenId::new(2)).is_none());
    }

    #[test]
    fn two_tokens_share_a_name_and_the_certificate_stands_for_the_later_one() {
        let until =
            |expires_ms| TokenEntry { expires_ms: Some(expires_ms), ..entry("shop", Grant::all()) };
        let mut tokens = Tokens::default();
        let mut add = |id, entry| tokens.add(TokenId::new(id), entry, RENEWAL_SINCE);
        add(2, until(100)).expect("free");
        add(1, until(900)).expect("it renews the first");
        assert!(matches!(add(3, until(900)), Err(TokenError::NameTaken(_))));
        let other = TokenEntry { certificate: until(0).certificate, ..entry("ci", Grant::all()) };
        assert!(matches!(add(3, other), Err(TokenError::CertificateTaken(_))));
        let found = tokens.of_certificate(&until(0).certificate.expect("it has one"));
        assert_eq!(found.map(|(id, _)| id), Some(TokenId::new(1)));
    }

    #[test]
    fn a_token_expires_soon_in_its_last_days_unless_it_is_short_lived() {
        let soon = |life_days: u64, left_hours: u64| {
            let expires_ms = life_days * DAY_MS;
            let token = TokenEntry {
                created_ms: 0,
                expires_ms: Some(expires_ms),
                ..entry("ci", Grant::all())
            };
            token.expires_soon(expires_ms - left_hours * DAY_MS / 24)
        };
        assert_eq!([soon(90, 15 * 24), soon(90, 13 * 24), soon(90, 0)], [false, true, false]);
        assert_eq!([soon(8, 49), soon(8, 47), soon(1, 1)], [false, true, false]);
    }

    #[test]
    fn the_last_administrator_is_not_revoked() {
        let mut tokens = Tokens::default();
        tokens.add(TokenId::new(1), entry("ada", Grant::all()), ACCESS_SINCE).expect("free");
        tokens
            .add(TokenId::new(2), entry("ci", of(Right::Read, "*").expect("fits")), ACCESS_SINCE)
            .expect("free");
        assert_eq!(tokens.revoke(TokenId::new(1), 9), Err(TokenError::LastAdmin(TokenId::new(1))));
        assert_eq!(tokens.revoke(TokenId::new(3), 9), Err(TokenError::Unknown(TokenId::new(3))));
        let node = NodeId::new("node-1").expect("valid");
        tokens.set_admin(&node, token(4).as_admin(), 9);
        tokens.revoke(TokenId::new(1), 9).expect("the node's is left");
        assert_eq!(tokens.of_node(&node), Some(token(4).as_admin()));
        tokens.set_admin(&node, token(5).as_admin(), 9);
        assert!(tokens.proven_by(&token(4)).is_none() && tokens.proven_by(&token(5)).is_some());
    }
}
