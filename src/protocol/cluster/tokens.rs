//! The cluster's registered callers, identified by a token or a client certificate.
//!
//! Each node has its own token with all rights, in a file on its machine. That token is added and removed with the
//! node.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::features::Features;
use super::{ChangeError, ClusterState};
use crate::bearer::{AdminToken, BearerToken, TokenHash};
use crate::tagged::Tagged;
use starling_types::{
    Bucket, BucketPattern, CallerName, Limit, Limits, NodeId, Right, Rights, TokenId,
};

/// Field number: the tokens.
pub(super) const TOKENS: u32 = 5;

/// Field number: the tokens' tenancies.
pub(super) const TENANCIES: u32 = 43;

/// Limited, because every node keeps all tokens in memory. The nodes' own tokens don't count.
const MAX_TOKENS: usize = 1_000;

/// How long expired tokens are normally kept: a week.
const EXPIRED_FOR_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Two valid tokens may share a name, to allow rotation.
const MAX_OF_ONE_NAME: usize = 2;

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// The owner of a token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// A named client.
    Named(CallerName),
    /// The administrator of this node's machine.
    Node(NodeId),
}

impl Holder {
    /// The display name of the holder's tokens.
    pub fn name(&self) -> Cow<'_, str> {
        match self {
            Self::Named(name) => name.as_str().into(),
            Self::Node(node) => format!("admin-token of {node}").into(),
        }
    }
}

/// A caller's permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    rights: Rights,
    /// The buckets to which the rights apply.
    buckets: Vec<BucketPattern>,
    /// Stored in a separate field of the cluster state, because the encoding of a released field never changes.
    #[serde(skip)]
    tenancy: Tenancy,
}

/// The options that isolate a token's holder from other tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    /// All tokens of one name have the same limits.
    pub limits: Limits,
    /// The rights apply only to keys with this prefix.
    pub prefix: Option<String>,
    /// The names and statistics of other buckets are hidden. Always true with a prefix.
    pub is_isolated: bool,
}

/// One caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEntry {
    pub holder: Holder,
    /// The hash against which a presented token is checked.
    pub hash: TokenHash,
    pub grant: Grant,
    /// The expiry in ms since 1970, if any.
    pub expires_ms: Option<u64>,
    /// A client certificate with this name can be used instead of the token.
    pub certificate: Option<CallerName>,
    /// The creation time, in ms since 1970.
    pub created_ms: u64,
}

/// All callers, by the ids of their tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<TokenId, Arc<TokenEntry>>", into = "BTreeMap<TokenId, Arc<TokenEntry>>")]
pub struct Tokens {
    entries: BTreeMap<TokenId, Arc<TokenEntry>>,
    /// Token ids by certificate name. If two tokens share a certificate, the one that expires later wins.
    by_certificate: BTreeMap<CallerName, TokenId>,
}

/// A rejected update of the tokens.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The grant is invalid.
    #[error(transparent)]
    Grant(#[from] GrantError),
    /// Too many tokens have the name.
    #[error(
        "the name {0} is taken: two tokens can share a name, once the upgrade of the cluster is finished; \
         choose another name, or revoke a token"
    )]
    NameTaken(CallerName),
    /// A renewal would lose the isolation of the token that it renews.
    #[error(
        "the token {0} is isolated, so its renewal can't have admin; choose another name, or revoke {0} first"
    )]
    RenewedAsAdmin(CallerName),
    /// Another token has the certificate.
    #[error("the certificate {0} belongs to another token already; revoke that one first")]
    CertificateTaken(CallerName),
    /// No token has this id.
    #[error("there is no token {0}; GET /v1/tokens lists all tokens")]
    Unknown(TokenId),
    /// Without an admin token, nobody could create another one.
    #[error("{0} is the last token with admin; make another one with admin first")]
    LastAdmin(TokenId),
    /// The limit on tokens is reached.
    #[error("there are {MAX_TOKENS} tokens, which is the limit; revoke unused tokens")]
    TooMany,
}

/// An invalid [`Grant`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The admin right can't be limited to some buckets.
    #[error("admin applies to all buckets: give \"buckets\": [\"*\"], or leave admin out")]
    AdminOfSome,
    /// A grant without buckets would allow nothing.
    #[error("`buckets` is empty; list some buckets, or give [\"*\"] for all")]
    NoBuckets,
    /// The list of patterns is too long to review.
    #[error("`buckets` has more than {} patterns; use prefixes, as in logs-*", Grant::MAX_BUCKETS)]
    TooManyBuckets,
    /// An administrator could escape isolation by creating another token.
    #[error("admin sees everything: leave out prefix and isolated, or leave admin out")]
    IsolatedAdmin,
    /// The prefix is empty or too long. An empty prefix would allow all keys, and probably comes from an unset
    /// variable.
    #[error("a prefix has 1 to {} bytes; leave it out to allow all keys", Grant::MAX_PREFIX_BYTES)]
    Prefix,
    /// The prefix would also match longer names.
    #[error(
        "end the prefix with a separator such as / or :, because \"ada\" would also allow \"adam/1\"; \
         a renewal without a prefix keeps the one it has"
    )]
    PrefixWithoutSeparator,
    /// Stored bytes can't be attributed to a token, because records don't name their writer.
    #[error("only a bucket can have the limit stored_bytes; set it on the token's buckets")]
    Quota,
}

impl Grant {
    const MAX_BUCKETS: usize = 100;
    const MAX_PREFIX_BYTES: usize = 256;

    /// Validates the combination of rights and buckets.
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

    /// Hides other buckets from the holder. With `prefix`, also confines the holder to keys with that prefix.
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
        let is_separator = |last: char| last.is_ascii() && !last.is_ascii_alphanumeric();
        if prefix.as_ref().is_some_and(|it| !it.ends_with(is_separator)) {
            return Err(GrantError::PrefixWithoutSeparator);
        }
        self.tenancy.prefix = prefix;
        self.tenancy.is_isolated = true;
        Ok(self)
    }

    /// The grant's limits, prefix and isolation.
    pub const fn tenancy(&self) -> &Tenancy {
        &self.tenancy
    }

    /// All rights in all buckets.
    pub fn all() -> Self {
        Self {
            rights: Rights::all(),
            buckets: vec![BucketPattern::all()],
            tenancy: Tenancy::default(),
        }
    }

    /// Whether the grant includes this right. Does not check buckets.
    pub fn has(&self, right: Right) -> bool {
        self.rights.have(right)
    }

    /// Whether the grant applies to a bucket.
    pub fn is_for(&self, bucket: &Bucket) -> bool {
        self.buckets.iter().any(|pattern| pattern.has(bucket))
    }

    /// Whether the grant applies to every bucket.
    pub fn is_for_all(&self) -> bool {
        self.buckets.iter().any(BucketPattern::is_all)
    }

    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    pub fn buckets(&self) -> &[BucketPattern] {
        &self.buckets
    }
}

impl TokenEntry {
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Whether the token is due for renewal: less than 14 days and less than a quarter of its lifetime are left. Tokens
    /// for a day or less are meant to expire. The alert `StarlingTokenExpires` has the same rule.
    pub fn expires_soon(&self, now_ms: u64) -> bool {
        let Some(expires_ms) = self.expires_ms.filter(|_| !self.is_expired(now_ms)) else {
            return false;
        };
        let life_ms = expires_ms.saturating_sub(self.created_ms);
        life_ms > DAY_MS && expires_ms - now_ms < (14 * DAY_MS).min(life_ms / 4)
    }

    /// Whether this token expires later than `other`.
    pub fn outlives(&self, other: &Self) -> bool {
        self.expires_ms.unwrap_or(u64::MAX) > other.expires_ms.unwrap_or(u64::MAX)
    }

    /// The display name.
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

    fn named(&self) -> usize {
        self.entries.values().filter(|entry| matches!(entry.holder, Holder::Named(_))).count()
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

    pub fn get(&self, id: TokenId) -> Option<&Arc<TokenEntry>> {
        self.entries.get(&id)
    }

    /// Verifies a token and returns its entry. `None` if the token is unknown, revoked or has a wrong secret.
    pub fn proven_by(&self, token: &BearerToken) -> Option<&Arc<TokenEntry>> {
        self.get(token.id()).filter(|entry| entry.hash.is_of(token))
    }

    /// The entry that a client's certificate stands for.
    pub fn of_certificate(&self, name: &CallerName) -> Option<(TokenId, &Arc<TokenEntry>)> {
        let id = *self.by_certificate.get(name)?;
        self.get(id).map(|entry| (id, entry))
    }

    /// All entries, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (TokenId, &Arc<TokenEntry>)> {
        self.entries.iter().map(|(id, entry)| (*id, entry))
    }

    /// A node's admin token.
    pub fn of_node(&self, node: &NodeId) -> Option<AdminToken> {
        let is_its = |entry: &TokenEntry| matches!(&entry.holder, Holder::Node(of) if of == node);
        let found = self.iter().find(|(_, entry)| is_its(entry));
        found.map(|(id, entry)| AdminToken { id, hash: entry.hash })
    }

    /// Gives a new token the limits and the isolation of the tokens with its name, and their prefix unless it has one.
    /// Expired tokens count too, because a renewal may come late.
    fn inherit(&self, entry: &mut TokenEntry) -> Result<(), TokenError> {
        let Holder::Named(name) = &entry.holder else { return Ok(()) };
        let mut earlier: Vec<_> =
            self.entries.values().filter(|other| other.holder == entry.holder).collect();
        // The newest valid token comes first.
        earlier
            .sort_by_key(|other| (other.is_expired(entry.created_ms), Reverse(other.created_ms)));
        let tenancy = &mut entry.grant.tenancy;
        for other in earlier.iter().map(|other| &other.grant.tenancy) {
            tenancy.limits = other.limits;
            tenancy.is_isolated |= other.is_isolated;
            if tenancy.prefix.is_none() {
                tenancy.prefix.clone_from(&other.prefix);
            }
        }
        if entry.grant.tenancy.is_isolated && entry.grant.has(Right::Admin) {
            return Err(TokenError::RenewedAsAdmin(name.clone()));
        }
        Ok(())
    }

    /// Adds a token, and removes expired tokens with the same name or certificate. Other expired tokens stay for a
    /// while if there is space, so that their holders get a precise error.
    ///
    /// # Errors
    /// [`TokenError`] if the name or certificate is taken, if there are too many tokens, or if an admin token would
    /// renew an isolated one.
    pub fn add(&mut self, id: TokenId, mut entry: TokenEntry) -> Result<(), TokenError> {
        self.inherit(&mut entry)?;
        let now_ms = entry.created_ms;
        let is_in_the_way = |other: &TokenEntry| {
            let certificate = other.certificate.as_ref();
            other.holder == entry.holder
                || certificate.is_some_and(|taken| entry.certificate.as_ref() == Some(taken))
        };
        let kept_ms = if self.named() < MAX_TOKENS { EXPIRED_FOR_MS } else { 0 };
        let is_over = |other: &TokenEntry| {
            other.is_expired(now_ms)
                && (is_in_the_way(other) || other.is_expired(now_ms.saturating_sub(kept_ms)))
        };
        if self.entries.values().any(|other| is_over(other)) {
            self.change(|entries| entries.retain(|_, other| !is_over(other)));
        }
        if let Holder::Named(name) = &entry.holder
            && self.entries.values().filter(|other| other.holder == entry.holder).count()
                >= MAX_OF_ONE_NAME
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
        if self.named() >= MAX_TOKENS {
            return Err(TokenError::TooMany);
        }
        self.change(|entries| drop(entries.insert(id, Arc::new(entry))));
        Ok(())
    }

    /// Removes a token. A node whose admin token is removed creates a new one.
    ///
    /// # Errors
    /// [`TokenError::Unknown`]. [`TokenError::LastAdmin`] for the last valid admin token, unless a node owns it.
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

    /// Sets or replaces a node's admin token.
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

    /// Applies `change` to the tokens.
    ///
    /// # Errors
    /// Any error of `change`. The tokens are then unchanged.
    pub fn change_tokens<E>(
        &mut self,
        change: impl FnOnce(&mut Tokens) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut tokens = Tokens::clone(&self.tokens);
        change(&mut tokens)?;
        if tokens != *self.tokens {
            self.set(TOKENS, &tokens);
            if tokens.tenancies() != self.tokens.tenancies() {
                self.set(TENANCIES, &tokens.tenancies());
            }
            self.tokens = Arc::new(tokens);
        }
        Ok(())
    }
}

impl ClusterState {
    /// Removes the admin tokens of nodes that have left the cluster.
    pub(super) fn without_strangers(mut self) -> Self {
        let nodes = &self.nodes;
        let transition = &self.transition;
        let is_there = |id: &NodeId| {
            let joins = transition.as_ref().is_some_and(|transition| transition.node(id).is_some());
            joins || nodes.iter().any(|node| node.id == *id && node.role != super::Role::Lost)
        };
        let kept = self.features.change_tokens(|tokens| {
            tokens.retain_nodes(is_there);
            Ok::<(), ChangeError>(())
        });
        kept.expect("removing tokens cannot fail");
        self
    }
}

/// Sets these nodes' admin tokens.
pub fn with_admins(
    mut state: ClusterState,
    admins: &BTreeMap<NodeId, AdminToken>,
    now_ms: u64,
) -> ClusterState {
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
    use crate::cluster::edited;
    use crate::cluster::features::tests::{formed, written};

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
            let add = |tokens: &mut Tokens| tokens.add(TokenId::new(id), entry.clone());
            features.change_tokens(add).map_err(ChangeError::from)
        })
    }

    #[test]
    fn expired_tokens_are_evicted_from_a_full_table() {
        let mut tokens = Tokens::default();
        let mut add = |id: usize, created_ms| {
            let entry = TokenEntry {
                created_ms,
                expires_ms: Some(created_ms + 10),
                certificate: None,
                ..entry(&format!("t{id}"), Grant::all())
            };
            tokens.add(TokenId::new(id as u64), entry)
        };
        (0..MAX_TOKENS).for_each(|id| add(id, 0).expect("there is space"));
        assert_eq!(add(MAX_TOKENS, 5), Err(TokenError::TooMany));
        assert_eq!(add(MAX_TOKENS, 20), Ok(()));
    }

    #[test]
    fn a_state_with_tokens_round_trips() {
        let ada = entry("ada", of(Right::Read, "logs-*").expect("they fit"));
        let state = formed();
        let next = with(&state, 1, &ada).expect("the name is free");
        let read: ClusterState = postcard::from_bytes(&written(&next)).expect("decodes");
        assert_eq!((read.stamp(), &read), (next.stamp(), &next));
        let certificate = ada.certificate.clone().expect("it has one");
        let (id, found) = read.features.tokens().of_certificate(&certificate).expect("there");
        assert_eq!((id, &**found), (TokenId::new(1), &ada));
        let taken =
            Err(ChangeError::Token(TokenError::NameTaken(CallerName::new("ada").expect("valid"))));
        let renewed = with(&next, 2, &ada).expect("two tokens may share a name");
        assert_eq!(with(&renewed, 3, &ada), taken);
    }

    #[test]
    fn the_admin_right_requires_all_buckets() {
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
        tokens.add(TokenId::new(1), of_a_build("ci", 0)).expect("free");
        tokens.add(TokenId::new(9), of_a_build("ci", 0)).expect("two tokens may share a name");
        assert!(tokens.add(TokenId::new(2), of_a_build("ci", 99)).is_err(), "it is in use");
        tokens.add(TokenId::new(2), of_a_build("ci", 100)).expect("nobody uses the name");
        assert!(tokens.get(TokenId::new(1)).is_none());
        let forgotten = 200 + EXPIRED_FOR_MS;
        tokens.add(TokenId::new(3), of_a_build("other", forgotten - 1)).expect("free");
        assert!(tokens.get(TokenId::new(2)).is_some(), "its holder is told that it has expired");
        tokens.add(TokenId::new(4), of_a_build("third", forgotten)).expect("free");
        assert!(tokens.get(TokenId::new(2)).is_none());
    }

    #[test]
    fn two_tokens_share_a_name_and_the_certificate_stands_for_the_later_one() {
        let until =
            |expires_ms| TokenEntry { expires_ms: Some(expires_ms), ..entry("shop", Grant::all()) };
        let mut tokens = Tokens::default();
        let mut add = |id, entry| tokens.add(TokenId::new(id), entry);
        add(2, until(100)).expect("free");
        add(1, until(900)).expect("it renews the first");
        assert!(matches!(add(3, until(900)), Err(TokenError::NameTaken(_))));
        let other = TokenEntry { certificate: until(0).certificate, ..entry("ci", Grant::all()) };
        assert!(matches!(add(3, other), Err(TokenError::CertificateTaken(_))));
        let found = tokens.of_certificate(&until(0).certificate.expect("it has one"));
        assert_eq!(found.map(|(id, _)| id), Some(TokenId::new(1)));
    }

    #[test]
    fn a_late_renewal_keeps_a_stored_prefix_that_has_no_separator() {
        let reader = of(Right::Read, "carts").expect("they fit");
        let mut stored = TokenEntry { expires_ms: Some(10), ..entry("ada", reader.clone()) };
        stored.grant.tenancy.prefix = Some("ada".into());
        stored.grant.tenancy.is_isolated = true;
        let mut tokens = Tokens::default();
        tokens.add(TokenId::new(1), stored.clone()).expect("free");
        let renewal = TokenEntry { created_ms: 20, ..entry("ada", reader) };
        tokens.add(TokenId::new(2), renewal).expect("it renews the first");
        assert_eq!(tokens.get(TokenId::new(2)).expect("added").grant, stored.grant);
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
        tokens.add(TokenId::new(1), entry("ada", Grant::all())).expect("free");
        tokens
            .add(TokenId::new(2), entry("ci", of(Right::Read, "*").expect("fits")))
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
