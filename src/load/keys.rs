//! Chooses the key of each request.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::RngExt;
use rand::distr::Distribution as _;
use rand::rngs::StdRng;
use rand_distr::Zipf;

use super::stored::StoredKeys;

/// The skew of YCSB (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", 2010).
const ZIPF_EXPONENT: f64 = 0.99;

/// YCSB draws from this many ranks, regardless of the number of keys, and then hashes the rank to a key
/// (`ScrambledZipfianGenerator`). The first rank gets 1/26.47 of the requests.
const SCRAMBLED_RANKS: f64 = 1e10;

/// The distribution of requests over keys. A key's popularity is independent of its location, because the ring places
/// keys by hash.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// The k-th most popular key is chosen with a probability proportional to 1/k^exponent.
    Zipfian(f64),
    /// Zipfian ranks that are hashed to keys, as in YCSB.
    Scrambled,
    /// Zipfian, with the newest keys as the most popular.
    Latest,
    /// `keys` percent of the keys get `requests` percent of the requests.
    HotSet { keys: u8, requests: u8 },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a key distribution; use uniform, zipfian, zipfian:EXPONENT, scrambled, latest, hot-set, \
     or hot-set:KEYS:REQUESTS (percent)"
)]
pub struct InvalidDistribution(String);

impl Distribution {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(':');
        let name = parts.next()?;
        let rest: Vec<&str> = parts.collect();
        match (name, rest.as_slice()) {
            ("uniform", []) => Some(Self::Uniform),
            ("zipfian", []) => Some(Self::Zipfian(ZIPF_EXPONENT)),
            ("zipfian", [exponent]) => {
                let exponent: f64 = exponent.parse().ok()?;
                (exponent.is_finite() && exponent >= 0.0).then_some(Self::Zipfian(exponent))
            }
            ("scrambled", []) => Some(Self::Scrambled),
            ("latest", []) => Some(Self::Latest),
            ("hot-set", []) => Some(Self::HotSet { keys: 20, requests: 80 }),
            ("hot-set", [keys, requests]) => {
                let keys = keys.parse().ok()?;
                let requests = requests.parse().ok()?;
                let is_percent = |number| (1..=100).contains(&number);
                (is_percent(keys) && is_percent(requests))
                    .then_some(Self::HotSet { keys, requests })
            }
            _ => None,
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipfian(exponent) => write!(f, "zipfian:{exponent}"),
            Self::Scrambled => f.write_str("scrambled"),
            Self::Latest => f.write_str("latest"),
            Self::HotSet { keys, requests } => write!(f, "hot-set:{keys}:{requests}"),
        }
    }
}

impl FromStr for Distribution {
    type Err = InvalidDistribution;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| InvalidDistribution(text.into()))
    }
}

/// The keys that exist: the initial ones, and those inserted since. Shared by threads.
#[derive(Debug)]
pub struct Keys {
    first: u64,
    /// The number of keys per insert.
    step: u64,
    next: AtomicU64,
    /// The inserts of all keys below this number have finished. Reads use this bound instead of `next`, so that they
    /// never ask for a key that is still being written.
    inserted: AtomicU64,
    early: Mutex<BTreeSet<u64>>,
    stored: StoredKeys,
}

impl Keys {
    /// Starts with `count` keys, numbered from `first`.
    pub fn new(first: u64, count: u64) -> Arc<Self> {
        Self::in_steps(first, count, 1)
    }

    /// Like `new`, but each insert takes `step` consecutive keys.
    pub(super) fn in_steps(first: u64, count: u64, step: u64) -> Arc<Self> {
        let end = first + count;
        let next = end.into();
        let inserted = end.into();
        Arc::new(Self {
            first,
            step,
            next,
            inserted,
            early: Mutex::default(),
            stored: StoredKeys::default(),
        })
    }

    /// The keys that the run has stored itself. Only a run that verifies adds to them.
    pub fn stored(&self) -> &StoredKeys {
        &self.stored
    }

    /// Reserves `step` new keys and returns the first.
    pub(super) fn begin_insert(&self) -> u64 {
        self.next.fetch_add(self.step, Ordering::Relaxed)
    }

    /// Marks an insert as finished, whether or not it succeeded.
    pub(super) fn end_insert(&self, key: u64) {
        let mut early = self.early.lock();
        early.insert(key);
        let mut inserted = self.inserted.load(Ordering::Relaxed);
        while early.remove(&inserted) {
            inserted += self.step;
        }
        self.inserted.store(inserted, Ordering::Relaxed);
    }

    /// Lowers `key` if necessary, so that the `in_a_row` consecutive keys starting there all exist. Never goes below
    /// the first key.
    pub(super) fn with_room(&self, key: u64, in_a_row: u64) -> u64 {
        key.min(self.end().saturating_sub(in_a_row)).max(self.first)
    }

    fn end(&self) -> u64 {
        self.inserted.load(Ordering::Relaxed)
    }
}

/// Chooses keys that exist.
#[derive(Clone, Debug)]
pub(super) struct Chooser {
    keys: Arc<Keys>,
    distribution: Distribution,
    popularity: Option<Zipf<f64>>,
}

impl Chooser {
    /// `keys` must have at least one key.
    pub(crate) fn new(keys: Arc<Keys>, distribution: Distribution) -> Self {
        let count = keys.end() - keys.first;
        assert!(count > 0, "there are no keys to choose from");
        let ranks = match distribution {
            Distribution::Zipfian(exponent) => Some((count as f64, exponent)),
            Distribution::Scrambled => Some((SCRAMBLED_RANKS, ZIPF_EXPONENT)),
            Distribution::Latest => Some((count as f64, ZIPF_EXPONENT)),
            Distribution::Uniform | Distribution::HotSet { .. } => None,
        };
        let zipf = |(ranks, exponent)| Zipf::new(ranks, exponent).expect("valid Zipf parameters");
        Self { keys, distribution, popularity: ranks.map(zipf) }
    }

    pub(crate) fn choose(&self, rng: &mut StdRng) -> u64 {
        let first = self.keys.first;
        let end = self.keys.end();
        let rank = |zipf: &Zipf<f64>, rng: &mut StdRng| (zipf.sample(rng) as u64).max(1) - 1;
        match (self.distribution, &self.popularity) {
            (Distribution::Latest, Some(zipf)) => end - 1 - rank(zipf, rng).min(end - 1 - first),
            (Distribution::Scrambled, Some(zipf)) => {
                first + scrambled(rank(zipf, rng)) % (end - first)
            }
            (_, Some(zipf)) => first + rank(zipf, rng).min(end - 1 - first),
            (Distribution::HotSet { keys, requests }, None) => {
                let hot = ((end - first) * u64::from(keys) / 100).max(1);
                let is_hot = rng.random_range(0..100) < requests;
                let is_hot = is_hot || hot == end - first;
                let range = if is_hot { 0..hot } else { hot..end - first };
                first + rng.random_range(range)
            }
            (_, None) => rng.random_range(first..end),
        }
    }
}

/// The 64-bit FNV hash that YCSB uses to map ranks to keys.
fn scrambled(rank: u64) -> u64 {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = rank.to_le_bytes().iter().fold(0xcbf2_9ce4_8422_2325, mix);
    hash.cast_signed().unsigned_abs()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::{Chooser, Distribution, Keys, scrambled};

    const DRAWS: usize = 40_000;

    /// How often each of 100 keys is chosen.
    fn frequencies(distribution: &str) -> Vec<usize> {
        let chooser = Chooser::new(Keys::new(1_000, 100), distribution.parse().expect("a name"));
        let mut rng = StdRng::seed_from_u64(7);
        let mut counts = vec![0; 100];
        for _ in 0..DRAWS {
            counts[(chooser.choose(&mut rng) - 1_000) as usize] += 1;
        }
        counts
    }

    fn share(counts: &[usize]) -> f64 {
        counts.iter().sum::<usize>() as f64 / DRAWS as f64
    }

    #[test]
    fn key_frequencies_match_the_distribution() {
        let even = frequencies("uniform");
        assert!(even.iter().all(|count| (300..500).contains(count)), "{even:?}");
        // The sum of 1/k^0.99 over 100 keys is about 5.3.
        let zipfian = frequencies("zipfian");
        assert!((share(&zipfian[..1]) - 1.0 / 5.33).abs() < 0.01, "{zipfian:?}");
        assert!((share(&zipfian[1..2]) - 0.503 / 5.33).abs() < 0.01, "{zipfian:?}");
        let latest = frequencies("latest");
        assert!((share(&latest[99..]) - 1.0 / 5.33).abs() < 0.01, "{latest:?}");
        let hot = frequencies("hot-set:10:90");
        assert!((share(&hot[..10]) - 0.9).abs() < 0.01, "{hot:?}");
        assert!(hot.iter().all(|count| *count > 0));
    }

    #[test]
    fn scrambled_keys_match_ycsb() {
        // The numbers of the first keys that YCSB loads.
        let first = [6_284_781_860_667_377_211, 8_517_097_267_634_966_620];
        assert_eq!([0, 1].map(scrambled), first);
        let found = frequencies("scrambled");
        // Compute each key's expected frequency: sum the probabilities of the top ranks that hash to it, and spread the
        // remaining probability evenly.
        let zeta = 26.469;
        let mut expected = vec![0.0; 100];
        let mut left = 1.0;
        for rank in 0..100_000_u64 {
            let share = ((rank + 1) as f64).powf(-0.99) / zeta;
            expected[(scrambled(rank) % 100) as usize] += share;
            left -= share;
        }
        for (key, expected) in expected.iter().enumerate() {
            let found = share(&found[key..=key]);
            let expected = expected + left / 100.0;
            assert!((found - expected).abs() < 0.005, "{key}: {found}, not {expected}");
        }
        let hottest = found[(first[0] % 100) as usize];
        assert!((0.037..0.06).contains(&share(&[hottest])), "{hottest}: zipfian gives it 0.19");
    }

    #[test]
    fn a_key_is_chosen_only_once_all_before_it_are_inserted() {
        let keys = Keys::new(0, 1);
        let first = keys.begin_insert();
        let second = keys.begin_insert();
        keys.end_insert(second);
        assert_eq!(keys.end(), 1);
        keys.end_insert(first);
        assert_eq!(keys.end(), 3);
    }

    #[test]
    fn an_invalid_distribution_is_rejected() {
        for text in ["", "zipf", "zipfian:x", "zipfian:-1", "hot-set:0:5", "hot-set:5", "latest:2"]
        {
            text.parse::<Distribution>().expect_err(text);
        }
    }
}
