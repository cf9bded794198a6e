//! Explains a refused join. No step of the advice loses a write.

use starling_types::{Bucket, SiteName};

/// One site's part of a bucket.
#[derive(Clone, Copy)]
pub(super) struct Holdings {
    /// About how many keys have a value. `None` if that is unknown.
    pub keys: Option<u64>,
    /// `None` if the site's release does not report it.
    pub has_exchanged: Option<bool>,
    pub names_sites: bool,
}

impl Holdings {
    /// The price of dropping the bucket. `None` if a drop would not make the site new, or may not.
    fn price(self) -> Option<u64> {
        (self.has_exchanged == Some(false)).then(|| self.keys.unwrap_or(u64::MAX))
    }

    fn describe(self) -> String {
        let keys = match self.keys {
            None => "keys or deletions".into(),
            Some(0) if self.has_exchanged == Some(true) => "no keys".into(),
            Some(0) => "only deleted keys".into(),
            Some(1) => "1 key".into(),
            Some(keys) => format!("about {keys} keys"),
        };
        match self.has_exchanged {
            Some(true) => format!("has {keys}, and has shared the bucket before"),
            _ => format!("has {keys}"),
        }
    }
}

/// Says what each site holds, and how to make the cheaper one new.
pub(super) fn advice(bucket: &Bucket, name: &SiteName, here: Holdings, there: Holdings) -> String {
    let (at_name, at_here) = (format!("at {name}"), "here".to_owned());
    let steps = match (here.price(), there.price()) {
        (None, None) if there.has_exchanged.is_none() => {
            format!("If {name} has never shared it: {}", steps(bucket, there, &at_name, &at_here))
        }
        (None, None) => {
            "A drop does not make either site new. Share another bucket, or use a new cluster"
                .into()
        }
        (Some(own), theirs) if theirs.is_none_or(|theirs| own <= theirs) => {
            steps(bucket, here, &at_here, &at_name)
        }
        _ => steps(bucket, there, &at_name, &at_here),
    };
    format!(
        "bucket {bucket} can't be shared, because neither site is new to it: this site {}; {name} {}. {steps}",
        here.describe(),
        there.describe()
    )
}

/// The steps that empty the bucket at the site `at`, and share it with the site `other`. They always export, because a
/// count may be outdated.
fn steps(bucket: &Bucket, holdings: Holdings, at: &str, other: &str) -> String {
    let unshare = match holdings.names_sites {
        true => format!("`starling bucket set {bucket} --sites none --yes`, "),
        false => String::new(),
    };
    format!(
        "Empty it {at}: stop its clients {at}, and run {unshare}`starling export {bucket} {bucket}.ndjson` and \
         `starling bucket drop {bucket} --yes`. Then share it, first {other} and last {at}. If the exported keys matter, \
         run `starling import {bucket} {bucket}.ndjson --only-missing` {at}: that adds the missing keys, and lists those \
         that differ"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(here: (u64, bool), there: (u64, bool)) -> String {
        let [here, there] = [here, there].map(|(keys, has_exchanged)| Holdings {
            keys: Some(keys),
            has_exchanged: Some(has_exchanged),
            names_sites: false,
        });
        let (bucket, name) =
            (Bucket::new("b").expect("valid"), SiteName::new("nyc").expect("valid"));
        advice(&bucket, &name, here, there)
    }

    #[test]
    fn the_site_with_fewer_keys_is_emptied_unless_it_has_shared_the_bucket() {
        for (here, there, expected) in [
            (
                (200, false),
                (0, false),
                "this site has about 200 keys; nyc has only deleted keys. Empty it at nyc",
            ),
            (
                (1, false),
                (200, false),
                "this site has 1 key; nyc has about 200 keys. Empty it here",
            ),
            ((1, true), (200, false), "Empty it at nyc"),
            (
                (200, false),
                (0, true),
                "nyc has no keys, and has shared the bucket before. Empty it here",
            ),
            ((1, true), (1, true), "A drop does not make either site new"),
        ] {
            assert!(told(here, there).contains(expected), "{}", told(here, there));
        }
    }
}
