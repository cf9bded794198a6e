//! The expiry that a version passes on to a write with `ttl=keep`.

use super::version::VersionHead;
use starling_types::Expiring;

impl Expiring for VersionHead {
    fn live_until_ms(&self, now_ms: u64) -> Option<u64> {
        (!self.deleted && !self.has_expired(now_ms)).then_some(self.expires_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{dot, value};
    use super::super::{Content, New, Version};
    use super::*;
    use starling_types::{HlcStamp, Lifespan, Ttl};

    fn head(content: Content, expires_ms: u64) -> VersionHead {
        let new = New { expires_ms, ..New::from(content) };
        Version::new(dot(1, 1), HlcStamp::default(), new).head()
    }

    #[test]
    fn keep_takes_the_latest_expiry_of_the_live_values() {
        let minute = "1m".parse::<Ttl>().ok();
        let kept =
            |heads: &[VersionHead]| Lifespan::Kept.end_ms(1_000, minute, heads.iter().copied());
        let live = |expires_ms| head(value("v"), expires_ms);
        assert_eq!(kept(&[live(2_000), live(5_000), live(900)]), 5_000);
        assert_eq!(kept(&[live(2_000), live(0)]), 0, "no expiry is the latest");
        for none_live in [&[][..], &[live(1_000), head(Content::Tombstone, 0)]] {
            assert_eq!(kept(none_live), 61_000, "the bucket's default");
        }
    }
}
