//! `find`, `find_keys`, `find_page`, `find_one` and `find_count`: queries of an index.

use std::fmt;
use std::time::Duration;

use percent_encoding::utf8_percent_encode;
use serde::Serialize;

use super::awaited;
use super::count::Count;
use super::list::{Keys, List, MOST_KEYS, Page, PageOf};
use crate::exact::{is_none, refuse_non_finite};
use crate::key::{ENCODED, check_name};
use crate::{Entry, Error, Format, Key};

/// An index, and the conditions for its fields. Values are JSON texts.
#[derive(Default)]
pub(super) struct IndexQuery {
    index: String,
    equal: Vec<String>,
    start: Option<String>,
    end: Option<String>,
    prefix: Option<String>,
    /// The error for the first invalid argument. It is reported when the query runs, because the builder methods can't
    /// return errors.
    fault: Option<Error>,
}

impl IndexQuery {
    /// The path, and the parameters with the conditions.
    pub(super) fn target(&self, bucket: &str) -> Result<(String, String), Error> {
        check_name("index", &self.index)?;
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let equal = (!self.equal.is_empty()).then(|| format!("[{}]", self.equal.join(",")));
        let texts = [
            ("equal", &equal),
            ("start", &self.start),
            ("end", &self.end),
            ("prefix", &self.prefix),
        ];
        let mut query = String::new();
        for (name, text) in texts {
            if let Some(text) = text {
                query += &format!("&{name}={}", utf8_percent_encode(text, ENCODED));
            }
        }
        Ok((format!("/v1/index/{bucket}/{}", self.index), query))
    }

    fn encode(&mut self, name: &str, value: &impl Serialize) -> String {
        scalar_json(value).unwrap_or_else(|why| {
            self.fault.get_or_insert(Error::Invalid(format!("{name} is wrong: {why}")));
            String::new()
        })
    }
}

/// Encodes a scalar exactly as in a stored value. Going through `serde_json::Value` would change the digits of an
/// `f32`.
fn scalar_json(value: &impl Serialize) -> Result<String, String> {
    refuse_non_finite(value).map_err(|error| error.to_string())?;
    let json = serde_json::to_string(value).map_err(|error| error.to_string())?;
    if json.starts_with(['[', '{']) {
        return Err("use a string, a number, a boolean or null, not an array or an object".into());
    }
    Ok(json)
}

/// The entries that match a query, page after page; see [`Bucket::find`](crate::Bucket::find).
#[must_use = "it begins with `next`"]
pub struct Find<F: Format>(List<F>);

impl<F: Format> fmt::Debug for Find<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Find").field(&self.0.page.scope.bucket).finish()
    }
}

impl<F: Format> Find<F> {
    pub(crate) fn new(page: FindPage<F>) -> Self {
        Self(List::new(page.0))
    }

    /// The next entry; `None` after the last one.
    ///
    /// # Errors
    /// As for [`List::next`]. [`Error::Unavailable`] has the code `index-building` if the index was not built in time.
    pub async fn next(&mut self) -> Result<Option<Entry<F::Value>>, Error> {
        self.0.next().await
    }

    fn page(&mut self) -> &mut PageOf<F> {
        &mut self.0.page
    }
}

/// The keys that match a query, without their values; see [`Bucket::find_keys`](crate::Bucket::find_keys).
#[must_use = "it begins with `next`"]
pub struct FindKeys<F: Format>(Keys<F>);

impl<F: Format> fmt::Debug for FindKeys<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FindKeys").field(&self.0.page.scope.bucket).finish()
    }
}

impl<F: Format> FindKeys<F> {
    pub(crate) fn new(page: FindPage<F>) -> Self {
        Self(Keys::new(page.0))
    }

    /// The next key; `None` after the last one.
    ///
    /// # Errors
    /// As for [`Find::next`].
    pub async fn next(&mut self) -> Result<Option<Key>, Error> {
        self.0.next().await
    }

    fn page(&mut self) -> &mut PageOf<F> {
        &mut self.0.page
    }
}

/// One page of a query; see [`Bucket::find_page`](crate::Bucket::find_page).
#[must_use = "it begins with `.await`"]
pub struct FindPage<F: Format>(PageOf<F>);

impl<F: Format> FindPage<F> {
    pub(crate) fn new(mut page: PageOf<F>, index: &str) -> Self {
        page.index = Some(IndexQuery { index: index.into(), ..IndexQuery::default() });
        Self(page)
    }

    /// The maximum number of entries: 1 to 1,000, and 100 by default.
    pub fn limit(self, entries: usize) -> Self {
        Self(self.0.limit(entries))
    }

    /// Continues after another page of the same query. Pass that page's `next`.
    pub fn cursor(self, cursor: impl Into<Option<String>>) -> Self {
        Self(self.0.cursor(cursor))
    }

    async fn run(self) -> Result<Page<F::Value>, Error> {
        self.0.fetch().await
    }

    fn page(&mut self) -> &mut PageOf<F> {
        &mut self.0
    }
}

awaited!([F: Format] FindPage<F> => 'static Page<F::Value>);

/// The first entry that matches a query; see [`Bucket::find_one`](crate::Bucket::find_one).
#[must_use = "it begins with `.await`"]
pub struct FindOne<F: Format>(PageOf<F>);

impl<F: Format> FindOne<F> {
    pub(crate) fn new(page: FindPage<F>) -> Self {
        Self(page.0)
    }

    async fn run(self) -> Result<Option<Entry<F::Value>>, Error> {
        let mut asked = self.0;
        let mut limit = 1;
        loop {
            asked = asked.limit(limit);
            let page = asked.fetch().await?;
            let first = page.entries.into_iter().next();
            if first.is_some() || page.next.is_none() {
                return first.transpose();
            }
            asked = asked.cursor(page.next);
            // Expired keys use up the limit, so small pages could stay empty for long.
            limit = (10 * limit).min(MOST_KEYS);
        }
    }

    fn page(&mut self) -> &mut PageOf<F> {
        &mut self.0
    }
}

awaited!([F: Format] FindOne<F> => 'static Option<Entry<F::Value>>);

/// The number of entries that match a query; see [`Bucket::find_count`](crate::Bucket::find_count).
#[must_use = "it begins with `.await`"]
pub struct FindCount<F: Format>(Count<F>);

impl<F: Format> FindCount<F> {
    pub(crate) fn new(page: FindPage<F>) -> Self {
        Self(Count::new(page.0))
    }

    async fn run(self) -> Result<u64, Error> {
        self.0.run().await
    }

    fn page(&mut self) -> &mut PageOf<F> {
        &mut self.0.page
    }
}

awaited!([F: Format] FindCount<F> => 'static u64);

/// The options of a query. It has no consistency level, because it always reads at quorum.
macro_rules! query_options {
    ($($call:ident),*) => {$(
        impl<F: Format> $call<F> {
            /// Requires the index's next field to equal `value`: a string, a number, a boolean, or `()` for `null`. The
            /// first call applies to the first field, the second call to the second, and so on.
            pub fn equal(mut self, value: impl Serialize) -> Self {
                let json = self.query().encode("equal", &value);
                self.query().equal.push(json);
                self
            }

            /// The inclusive lower bound of the field after the `equal` fields. Only values of the same type match.
            /// `None` is no bound, and `()` is `null`.
            pub fn start(mut self, value: impl Serialize) -> Self {
                let json = self.query().encode("start", &value);
                self.query().start = (!is_none(&value)).then_some(json);
                self
            }

            /// The exclusive upper bound of the field after the `equal` fields. Only values of the same type match.
            /// `None` is no bound, and `()` is `null`.
            pub fn end(mut self, value: impl Serialize) -> Self {
                let json = self.query().encode("end", &value);
                self.query().end = (!is_none(&value)).then_some(json);
                self
            }

            /// Matches strings with this prefix in the field after the `equal` fields. Use it instead of `start` and
            /// `end`.
            pub fn prefix(mut self, text: impl Into<String>) -> Self {
                self.query().prefix = Some(text.into());
                self
            }

            /// Sorts in descending order.
            pub fn reverse(mut self) -> Self {
                self.page().selection.is_reverse = true;
                self
            }

            /// The timeout of each page, including retries and waits.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.page().scope.options.timeout = timeout;
                self
            }

            fn query(&mut self) -> &mut IndexQuery {
                self.page().index.get_or_insert_default()
            }
        }
    )*};
}

query_options!(Find, FindKeys, FindPage, FindOne, FindCount);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_none_is_no_bound() {
        assert!(is_none(&None::<u8>));
        assert!(!is_none(&Some(0)) && !is_none(&()) && !is_none(&serde_json::Value::Null));
    }

    #[test]
    fn scalars_are_written_as_in_stored_values() {
        assert_eq!(scalar_json(&0.1_f32).unwrap(), "0.1");
        assert_eq!(scalar_json(&u128::MAX).unwrap(), u128::MAX.to_string());
        assert_eq!(scalar_json(&()).unwrap(), "null");
        assert_eq!(scalar_json(&Some("[")).unwrap(), "\"[\"");
        assert!(scalar_json(&Some(f32::NAN)).is_err());
    }
}
