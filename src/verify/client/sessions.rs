//! A client's requests with a session, or with a bound of staleness.

use rand::RngExt as _;

use super::{Client, TIMEOUT};
use crate::history::{Guarantee, Item, Kind, Operation, Outcome};
use crate::nodes::{Request, Response};

const HEADER: &str = "starling-session";

/// The client abandons a session after this many failures in a row. If the session has seen a write that was then lost
/// with a disk, its requests would keep failing.
const MAX_FAILURES: u32 = 3;

pub(super) struct OpenSession {
    id: u64,
    token: String,
    failures: u32,
}

impl Client<'_> {
    /// Reads a key at `one` in its session.
    pub(crate) async fn get_in_session(&mut self, key: &str) {
        let session = self.take_session(key);
        let target = format!("{}?consistency=one", self.run.path("kv", self.workload, key));
        let request = Request::get(target).header(HEADER, &session.token);
        let guarantee = Guarantee::Session { id: session.id, at_one: true };
        let response = self.read_anywhere(key, &request, guarantee).await;
        self.keep_session(key, session, response);
    }

    /// Writes a new value in the key's session. Half of the writes of an ordinary bucket use `one`.
    pub(crate) async fn put_in_session(&mut self, key: &str) {
        let session = self.take_session(key);
        let value = self.unique();
        let at_one = !self.workload.is_exact() && self.random.random_bool(0.5);
        let level = if at_one { "?consistency=one" } else { "" };
        let target = self.run.path("kv", self.workload, key) + level;
        let request = self.put(target, &value).header(HEADER, &session.token);
        let item = Item { key: key.into(), values: vec![value], ..Item::default() };
        let guarantee = Guarantee::Session { id: session.id, at_one };
        let response = self.send_write(request, vec![item], Some(guarantee)).await;
        self.keep_session(key, session, response);
    }

    /// Reads a key with `max_staleness`.
    pub(crate) async fn get_within(&mut self, key: &str, bound_ms: u64) {
        let path = self.run.path("kv", self.workload, key);
        let request = Request::get(format!("{path}?max_staleness={bound_ms}ms"));
        self.read_anywhere(key, &request, Guarantee::MaxStalenessMs(bound_ms)).await;
    }

    /// Reads through a random node. Returns the response if the read has succeeded.
    async fn read_anywhere(
        &mut self,
        key: &str,
        request: &Request,
        guarantee: Guarantee,
    ) -> Option<Response> {
        let mut operation =
            Operation { guarantee: Some(guarantee), ..self.begin(Kind::ReadAtOne).await? };
        let node = self.random.random_range(0..self.run.nodes().urls().len());
        let response = self.attempt(&mut operation, node, request, TIMEOUT).await;
        if let Some(values) = response.values() {
            let revision = response.revision();
            operation.items = vec![Item { key: key.into(), values, revision, ..Item::default() }];
            operation.outcome = Outcome::Ok;
        }
        let has_succeeded = operation.outcome == Outcome::Ok;
        self.run.record(operation);
        has_succeeded.then_some(response)
    }

    fn session_name<'k>(&self, key: &'k str) -> &'k str {
        if self.workload.is_exact() { "" } else { key }
    }

    fn take_session(&mut self, key: &str) -> OpenSession {
        let open = self.sessions.remove(self.session_name(key));
        open.unwrap_or_else(|| OpenSession {
            id: self.run.unique(),
            token: "new".into(),
            failures: 0,
        })
    }

    fn keep_session(&mut self, key: &str, mut session: OpenSession, success: Option<Response>) {
        if let Some(response) = success {
            let Some(token) = response.header(HEADER) else { return };
            session.token = token.into();
            session.failures = 0;
        } else {
            session.failures += 1;
        }
        if session.failures < MAX_FAILURES {
            self.sessions.insert(self.session_name(key).into(), session);
        }
    }
}
