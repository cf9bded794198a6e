//! Explains why a query, an index or a bound matches nothing, or too much, and which keys a new `ttl` skips.
//!
//! Most explanations need *probes*: further reads under the caller's key prefix. Tenants are not charged for probes.
//! A probe that fails or is late gives no hint about an index. No hint contains a queried value, because clients log each distinct
//! hint once.

mod fields;
mod types;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use self::fields::Sample;
use self::types::Conditions;
use crate::request::app::{App, Call};
use starling_api::buckets::BucketView;
use starling_api::indexes::{IndexState, IndexView};
use starling_node::operation::{
    Freshness, IndexQuery, List, ListAnswer, QueryParts, RequestOptions, Selection, Service,
    WriteAnswer,
};
use starling_types::{Bucket, IndexName, Order, Ttl};

/// The time for all probes of one request.
const PATIENCE: Duration = Duration::from_secs(1);

/// The most keys that a probe reads. Its page also ends after 2 MiB of values.
const SAMPLE_KEYS: usize = 16;

/// The most pages that are read for a sample. Deleted keys can make a page empty.
const SAMPLE_PAGES: usize = 4;

/// Explains a query with an integer that the index rounds.
pub(crate) fn of_rounding(bucket: &Bucket, index: &IndexName) -> String {
    format!(
        "index {index} of {bucket} rounds integers beyond 64 bits, so neighbouring integers match too. Declare the \
         index under a new name"
    )
}

/// Explains an edit with a bound whose field is missing. Only a cluster below feature level 6 applies one.
pub(crate) fn of_edit(bucket: &str, wrote: &WriteAnswer) -> Option<String> {
    wrote.unused_bound.as_ref().map(|report| format!("in bucket {bucket}, {}", report.text))
}

/// Explains a query whose only page is empty.
pub(crate) async fn of_query(
    app: &App,
    list: &List,
    index: &IndexName,
    parts: &QueryParts,
) -> Option<String> {
    let Selection { bucket, prefix, .. } = &list.selection;
    let conditions = Conditions::of(parts)?;
    let subject = || format!("index {index} of {bucket}");
    if conditions.begins_with_null() {
        return Some(format!(
            "{} leaves out values whose first field is null or missing, so a query for null finds nothing. Store a \
             placeholder such as \"\", or declare an index that has another field first",
            subject()
        ));
    }
    let declaration = app.service.bucket(bucket).ok()?.indexes.remove(index)?;
    let fields = &declaration.fields;
    if !declaration.prefix.is_empty()
        && parts.prefix.as_deref() == Some(declaration.prefix.as_bytes())
    {
        return Some(format!(
            "{} already covers only that key prefix. In a query, prefix is the beginning of a field: leave it out",
            subject()
        ));
    }
    if app.service.memory().waiting() > 0 {
        return None;
    }
    let turn =
        app.probe_budget.take((bucket.as_str(), index.as_str(), prefix, conditions.shape()))?;
    let now = Instant::now();
    let deadline = now + PATIENCE.min(list.terms.deadline.saturating_duration_since(now) / 2);
    let terms = RequestOptions { deadline, ..list.terms.clone() };
    let probes = Probes::new(&*app.service, bucket, prefix.clone(), terms);
    let explain = async {
        if let Some(mismatch) = conditions.find_mismatch(&probes, index, fields).await {
            return Some(format!("{} {mismatch}", subject()));
        }
        // An index without terms is normal, as in a job queue that is empty. So require a visible mistake, unless the
        // application relies on the index to refuse duplicates.
        let why = probes.why_empty(&declaration).await?;
        let mistake = (why.is_certain || declaration.unique).then_some(why.text)?;
        let hint = format!("no value has a term in {}: {mistake}", subject());
        probes.has_no_terms(index).await.then_some(hint)
    };
    let hint = timeout_at(deadline, explain).await.ok()??;
    turn.refund();
    Some(hint)
}

/// Explains a change of a bucket: a `ttl` that differs from `old_ttl`, and the `declared` indexes that are ready, and have
/// no terms although the bucket has values. The caller is an admin, and so may read all keys.
pub(crate) async fn of_change(
    app: &App,
    call: &Call<'_>,
    bucket: &Bucket,
    view: &BucketView,
    declared: &[String],
    old_ttl: Option<Ttl>,
) -> Option<String> {
    let deadline = Instant::now() + PATIENCE;
    let request_id = call.request_id.clone();
    let freshness = Freshness::default();
    let terms = RequestOptions { level: None, sloppy: None, deadline, request_id, freshness };
    let probes = Probes::new(&*app.service, bucket, Bytes::new(), terms);
    let mut hints = Vec::new();
    if view.ttl.map(Ttl::ms) != old_ttl.map(Ttl::ms) {
        let sample = timeout_at(deadline, Box::pin(probes.sample(""))).await;
        // This hint is given unless the probe proves it needless.
        if !sample.is_ok_and(|sample| sample.is_some_and(|it| it.is_empty())) {
            hints.push(of_new_ttl(bucket, old_ttl, view.ttl));
        }
    }
    let explain = async {
        for (name, index) in &view.indexes {
            if declared.iter().any(|it| it == name.as_str())
                && view.index_states.get(name) == Some(&IndexState::Ready)
                && probes.has_no_terms(name).await
                && let Some(why) = probes.why_empty(index).await
            {
                hints
                    .push(format!("no value has a term in index {name} of {bucket}: {}", why.text));
            }
        }
    };
    drop(timeout_at(deadline, Box::pin(explain)).await);
    (!hints.is_empty()).then(|| hints.join("; "))
}

fn of_new_ttl(bucket: &Bucket, old: Option<Ttl>, new: Option<Ttl>) -> String {
    let is_longer = old.is_some_and(|old| new.is_none_or(|new| new.ms() > old.ms()));
    let flag = if is_longer { " --extend" } else { "" };
    let effect = if new.is_some() { "applies the new ttl to them" } else { "removes it" };
    format!(
        "the keys that are stored in {bucket} keep their old expiry, also when they are edited. \
         `starling bucket apply-ttl {bucket}{flag}` {effect}"
    )
}

/// The explanation of an index without terms.
struct WhyEmpty {
    text: String,
    /// The values show a mistake. Otherwise the index may just have no values yet.
    is_certain: bool,
}

/// The reads for one hint.
struct Probes<'a> {
    service: &'a dyn Service,
    /// The request for a sample of values.
    list: List,
}

impl<'a> Probes<'a> {
    fn new(
        service: &'a dyn Service,
        bucket: &Bucket,
        prefix: Bytes,
        terms: RequestOptions,
    ) -> Self {
        let bucket = bucket.clone();
        let order = Order::Ascending;
        let selection = Selection { bucket, prefix, start: Bytes::new(), end: None, order };
        let list = List {
            selection,
            limit: SAMPLE_KEYS,
            with_values: true,
            is_count: false,
            cursor: None,
            terms,
        };
        Self { service, list }
    }

    /// Reads the first match of a query, without its value.
    async fn first(&self, index: &IndexName, parts: &QueryParts) -> Option<ListAnswer> {
        let list = List { limit: 1, with_values: false, ..self.list.clone() };
        self.service.find(list, IndexQuery::new(index.clone(), parts).ok()?).await.ok()
    }

    async fn has_no_terms(&self, index: &IndexName) -> bool {
        let page = self.first(index, &QueryParts::default()).await;
        page.is_some_and(|page| page.keys.is_empty() && page.next.is_none())
    }

    /// Reads the values of the first matches of a query.
    async fn matches(&self, index: &IndexName, parts: &QueryParts, order: Order) -> Option<Sample> {
        let mut list = self.list.clone();
        list.selection.order = order;
        self.service.find(list, IndexQuery::new(index.clone(), parts).ok()?).await.ok().map(Sample)
    }

    /// Explains an index without terms. `None` if the bucket has no values.
    async fn why_empty(&self, index: &IndexView) -> Option<WhyEmpty> {
        let field = index.fields.first()?;
        let prefix = &index.prefix;
        let sample = self.sample(prefix).await?;
        if !sample.is_empty() {
            let mistake = sample.mistake_in(field);
            let guess = || {
                format!(
                    "{field} is missing or null. Check its spelling, unless values get it later"
                )
            };
            return Some(WhyEmpty {
                is_certain: mistake.is_some(),
                text: mistake.unwrap_or_else(guess),
            });
        }
        if prefix.is_empty() {
            return None;
        }
        // Most mistakes, such as `users/`, `/user`, `User/` and `user/*`, have these letters in common with the keys.
        let stem: String = prefix.trim_start_matches('/').to_lowercase().chars().take(3).collect();
        let text = format!("no key begins with its prefix {prefix:?}");
        if self.sample(&stem).await.is_some_and(|similar| similar.has_field(field)) {
            let text = format!(
                "{text}, but similar keys have {field}. Check the prefix: it has no wildcards"
            );
            return Some(WhyEmpty { text, is_certain: true });
        }
        let text = format!("{text}. Check its spelling, unless such keys come later");
        (!self.sample("").await?.is_empty()).then_some(WhyEmpty { text, is_certain: false })
    }

    /// Reads some values of the keys that also have an index's prefix. `None` if a read fails or finds only deleted keys.
    async fn sample(&self, prefix: &str) -> Option<Sample> {
        let mut list = self.list.clone();
        if prefix.as_bytes().starts_with(&list.selection.prefix) {
            list.selection.prefix = prefix.to_owned().into();
        } else if !list.selection.prefix.starts_with(prefix.as_bytes()) {
            return None;
        }
        for _ in 0..SAMPLE_PAGES {
            let page = self.service.list(list.clone()).await.ok()?;
            if !page.keys.is_empty() || page.next.is_none() {
                return Some(Sample(page));
            }
            list.cursor = page.next;
        }
        None
    }
}
