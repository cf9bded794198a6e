//! Histories in a store in memory, against a model that remembers the state at every mark. Time is virtual.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::advance;

use super::claims::Claims;
use super::keeping::Keeping;
use super::recorder::Recorder;
use super::{FollowOptions, retention};
use crate::history::History;
use crate::history::file::{Change, Mark};
use crate::target::BackupTarget;
use crate::tests::target_on;
use crate::workspace::Workspace;
use starling_server::backup::ScratchMap;
use starling_types::Bucket;

type State = BTreeMap<Bytes, Bytes>;

struct Recording<'a> {
    history: History<'a>,
    recorder: Recorder,
    state: State,
}

impl<'a> Recording<'a> {
    /// Continues the history in the target, or begins it.
    async fn open(target: &'a BackupTarget) -> Self {
        let history = History { target, cluster: "c".into(), bucket: Bucket::new("b").unwrap() };
        let timeline = history.timeline().await.unwrap();
        let mut recorder = Recorder::new(&timeline, None);
        match timeline.tip() {
            Some(tip) => {
                recorder = Recorder::new(&timeline, Some(history.read(&tip).await.unwrap().head))
            }
            None => recorder.reset(json!({}), 3),
        }
        Self { history, recorder, state: State::new() }
    }

    /// An empty value deletes the key.
    fn write(&mut self, key: impl ToString, value: impl ToString) {
        let change = Change { key: key.to_string().into(), state: value.to_string().into() };
        self.state.insert(change.key.clone(), change.state.clone());
        self.state.retain(|_, value| !value.is_empty());
        self.recorder.add(vec![change], "position".into());
    }

    fn mark(&mut self, second: u64) {
        self.recorder.mark(Mark::new(second * 1_000 - 5, second * 1_000, None));
    }

    /// Gives the key `k` each of these times as its value, with a mark and a file for each.
    async fn count(&mut self, seconds: impl IntoIterator<Item = u64>) {
        for second in seconds {
            self.write("k", second);
            self.mark(second);
            self.store().await;
        }
    }

    async fn store(&mut self) {
        self.recorder.flush(false);
        for (name, content) in self.recorder.sealed.drain(..) {
            self.history.target.put(&self.history.path(&name), content).await.unwrap();
        }
    }

    async fn keep(&self, seconds: u64) {
        let timeline = self.history.timeline().await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let keeping = Keeping {
            timeline: &timeline,
            followed_ms: self.recorder.followed_ms(),
            keep_ms: seconds * 1_000,
        };
        keeping.delete_unused().await.unwrap();
        if let Some(file) = keeping.due_copy() {
            keeping.copy_before(file, ScratchMap::create(folder.path()).unwrap()).await.unwrap();
        }
    }

    async fn at(&self, ms: u64) -> anyhow::Result<State> {
        let timeline = self.history.timeline().await?;
        let folder = tempfile::tempdir()?;
        let point = timeline.moment(Some(ms)).await?.point;
        let changes =
            timeline.state_at(point, &[], ScratchMap::create(folder.path())?).try_concat().await?;
        Ok(changes.into_iter().map(|change| (change.key, change.state)).collect())
    }

    /// The value of `k`, or the error.
    async fn shown(&self, ms: u64) -> String {
        self.at(ms)
            .await
            .map_or_else(|error| error.to_string(), |it| it[&b"k"[..]].escape_ascii().to_string())
    }
}

fn target() -> BackupTarget {
    target_on(Arc::new(InMemory::new()))
}

#[tokio::test(start_paused = true)]
async fn every_moment_of_the_window_stays_and_the_target_does_not_grow() {
    let target = target();
    let mut random = StdRng::seed_from_u64(1);
    let mut it = Recording::open(&target).await;
    let mut model = BTreeMap::new();
    for second in 1..=400 {
        advance(Duration::from_secs(1)).await;
        if second % 170 == 0 {
            it.recorder.reset(json!({}), 3);
            it.state.clear();
        }
        for _ in 0..random.random_range(u8::from(second % 5 == 0)..3) {
            it.write(
                random.random_range(0..60),
                if random.random_bool(0.3) { String::new() } else { second.to_string() },
            );
        }
        it.mark(second);
        model.insert(second, it.state.clone());
        if second % 5 == 0 {
            it.store().await;
        }
        if second % 10 == 0 && second > 40 {
            it = Recording { state: it.state, ..Recording::open(&target).await };
            it.keep(40).await;
            for at in [second - 40, second - random.random_range(0..40)] {
                assert_eq!(it.at(at * 1_000).await.unwrap(), model[&at], "{at} at {second}");
            }
            assert!(it.history.timeline().await.unwrap().listed.len() <= 20);
        }
    }
    assert!(it.shown(300_000).await.contains("before the earliest moment"));
}

#[tokio::test(start_paused = true)]
async fn a_pause_is_a_gap_unless_nothing_has_changed() {
    let target = target();
    let mut it = Recording::open(&target).await;
    it.count([1]).await;
    it.mark(100);
    it.count([109, 120]).await;
    // The follower crashes after it has stored a change without a mark.
    it.write("k", "unmarked");
    it.store().await;
    let mut it = Recording::open(&target).await;
    it.recorder.mark(Mark::new(121_000, 199_000, None));
    it.mark(200);
    it.store().await;
    for (ms, value) in
        [(50_000, "1"), (108_999, "1"), (109_000, "109"), (120_000, "120"), (200_000, "unmarked")]
    {
        assert_eq!(it.shown(ms).await, value);
    }
    for ms in [109_001, 119_999, 150_000, 199_500] {
        assert!(it.shown(ms).await.contains("in a gap"), "{ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_clock_neither_reorders_nor_deletes_moments() {
    let target = target();
    let mut it = Recording::open(&target).await;
    it.count([100, 104, 108, 9_000_000, 9_000_001]).await;
    it.keep(60).await;
    it.count([102, 106]).await;
    it.keep(60).await;
    assert_eq!(
        it.history.timeline().await.unwrap().moment(None).await.unwrap().mark.ended_ms,
        106_000
    );
    assert_eq!(
        [it.shown(101_000).await, it.shown(102_000).await, it.shown(104_000).await],
        ["100", "102", "104"]
    );
    assert!(it.shown(105_000).await.contains("ambiguous"));
}

#[tokio::test(start_paused = true)]
async fn the_files_of_two_followers_are_never_mixed() {
    let target = target();
    let mut stalled = Recording::open(&target).await;
    stalled.count([1]).await;
    let mut other = Recording::open(&target).await;
    other.count([3, 4]).await;
    stalled.write("only here", 2);
    stalled.count([2]).await;
    assert_eq!(other.at(4_000).await.unwrap(), other.state);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_copy_replaces_nothing_and_is_finished_later() {
    let target = target();
    let mut it = Recording::open(&target).await;
    it.write("large", "x".repeat(9 << 20));
    it.count([1, 2]).await;
    advance(Duration::from_secs(100)).await;
    it.keep(10).await;
    let whole = it.history.timeline().await.unwrap().files;
    target.remove(&it.history.path(&whole[0].name)).await.unwrap();
    assert!(whole[1].name.replaces().is_some());
    for _ in 0..2 {
        it.keep(10).await;
        assert!(it.at(2_000).await.unwrap() == it.state);
    }
    assert_eq!(it.history.timeline().await.unwrap().listed, whole);
}

#[tokio::test]
async fn followers_share_the_buckets_and_take_over_from_their_predecessors() {
    let target = target();
    let folder = tempfile::tempdir().unwrap();
    let open = |machine| Workspace::open(Some(folder.path()), machine).unwrap();
    let [one, two] = ["one", "two"].map(open);
    let start = |workspace| Claims::new(&target, "c", workspace).unwrap();
    let buckets = |names: &str| {
        names.split_whitespace().map(|it| Bucket::new(it).unwrap()).collect::<BTreeSet<_>>()
    };
    let killed = start(&one);
    let other = start(&two);
    assert_eq!(killed.renew(&buckets("a b"), &one).await.unwrap(), buckets(""));
    assert_eq!(other.renew(&buckets("b c"), &two).await.unwrap(), buckets("b"));
    let restarted = start(&one);
    assert_eq!(restarted.renew(&buckets("a b c"), &one).await.unwrap(), buckets("c"));
    restarted.give_up().await.unwrap();
    assert_eq!(other.renew(&buckets("b c"), &two).await.unwrap(), buckets(""));
    assert_eq!(target.followers("c").await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn properties_that_change_during_a_pause_make_it_a_gap() {
    let target = target();
    let mut it = Recording::open(&target).await;
    it.count([1]).await;
    it.recorder.set_properties(&json!({"ttl": "1h"}));
    it.mark(100);
    it.store().await;
    assert!(it.shown(50_000).await.contains("in a gap"));
}

#[tokio::test]
async fn a_follower_keeps_its_buckets_while_its_note_changes_its_name() {
    let target = target();
    let folder = tempfile::tempdir().unwrap();
    let [one, two] =
        ["one", "two"].map(|machine| Workspace::open(Some(folder.path()), machine).unwrap());
    let [first, second] = [&one, &two].map(|it| Claims::new(&target, "c", it).unwrap());
    let buckets = BTreeSet::from([Bucket::new("b").unwrap()]);
    for _ in 0..1_100 {
        assert!(first.renew(&buckets, &one).await.unwrap().is_empty());
        assert_eq!(second.renew(&buckets, &two).await.unwrap(), buckets);
        let followers = target.followers("c").await.unwrap();
        assert!(followers.len() <= 4);
        for id in followers {
            assert!(target.note("c", id).await.unwrap().count < 1_000);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn packs_keep_every_moment_every_gap_and_the_properties() {
    let target = target();
    let mut random = StdRng::seed_from_u64(2);
    let mut it = Recording::open(&target).await;
    let mut model = BTreeMap::new();
    for second in (1..=900).filter(|second| !(300..320).contains(second)) {
        advance(Duration::from_secs(1)).await;
        it.recorder.set_properties(&json!({"n": second / 450}));
        it.write(
            random.random_range(0..40),
            if random.random_bool(0.3) { String::new() } else { second.to_string() },
        );
        it.mark(second);
        model.insert(second, it.state.clone());
        if second % 2 == 0 {
            it.store().await;
        }
        if second % 150 == 50 {
            it.history.timeline().await.unwrap().delete_packed().await.unwrap();
            it.keep(650).await;
            it.history.timeline().await.unwrap().pack_from(0).await.unwrap();
        }
    }
    for _ in 0..2 {
        let timeline = it.history.timeline().await.unwrap();
        assert!(timeline.files.len() < 70, "{}", timeline.files.len());
        assert!(timeline.missing.is_empty());
        for (second, state) in model.range(250..).step_by(7) {
            assert_eq!(it.at(second * 1_000).await.unwrap(), *state, "{second}");
            assert_eq!(
                timeline.moment(Some(second * 1_000)).await.unwrap().properties["n"],
                second / 450
            );
        }
        assert!(it.shown(310_000).await.contains("in a gap"));
        timeline.delete_packed().await.unwrap();
    }
    assert!(it.history.timeline().await.unwrap().listed.len() < 70);
}

#[tokio::test(start_paused = true)]
async fn neither_a_damaged_pack_nor_a_late_one_costs_a_moment() {
    let target = target();
    let mut it = Recording::open(&target).await;
    it.count(1..=50).await;
    it.history.timeline().await.unwrap().pack_from(0).await.unwrap();
    let packed = it.history.timeline().await.unwrap();
    target.put(&it.history.path(&packed.files[1].name), "damage".into()).await.unwrap();
    packed.delete_packed().await.unwrap();
    assert_eq!(it.shown(20_000).await, "20");

    // A follower that has stalled packs from the middle of another follower's pack.
    let mut stale = it.history.timeline().await.unwrap();
    stale.pack_from(0).await.unwrap();
    let first = it.history.timeline().await.unwrap();
    it.count(51..=90).await;
    let all = it.history.timeline().await.unwrap().files;
    stale.files.extend(&all[first.files.len()..]);
    stale.pack_from(30).await.unwrap();
    first.delete_packed().await.unwrap();
    assert_eq!([it.shown(20_000).await, it.shown(70_000).await], ["20", "70"]);
}

async fn settled(target: &BackupTarget, keep: &str, may_shorten: bool, buckets: &[&str]) -> String {
    let options = FollowOptions {
        bucket: buckets.iter().map(|name| Bucket::new(name).unwrap()).collect(),
        keep: keep.parse().unwrap(),
        may_shorten,
        backup_every: None,
        metrics: None,
        work_dir: None,
    };
    retention::settle(target, &options).await.unwrap().to_string()
}

#[tokio::test]
async fn the_target_remembers_the_longest_retention_until_all_buckets_get_a_shorter_one() {
    let target = target();
    assert_eq!(settled(&target, "30d", false, &[]).await, "30d");
    assert_eq!(settled(&target, "90d", true, &["b"]).await, "90d");
    assert_eq!(settled(&target, "1d", true, &["c"]).await, "90d");
    assert_eq!(settled(&target, "7d", false, &[]).await, "90d");
    assert_eq!(settled(&target, "3d", true, &[]).await, "3d");
    assert_eq!(settled(&target, "1d", false, &["b"]).await, "3d");
}

#[tokio::test(start_paused = true)]
async fn a_target_without_a_stored_retention_keeps_all_that_its_histories_have() {
    const DAY: u64 = 86_400;
    for (days, kept_days, expected) in [(30, 90, "29d"), (9, 30, "8d"), (3, 90, "7d")] {
        let target = target();
        let mut it = Recording::open(&target).await;
        for day in 1..=days {
            advance(Duration::from_secs(DAY)).await;
            it.write("k", day);
            it.mark(day * DAY);
            it.store().await;
            it.keep(kept_days * DAY).await;
        }
        assert_eq!(settled(&target, "7d", false, &[]).await, expected, "{days} {kept_days}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_time_does_not_count_as_a_retention() {
    const YEAR: u64 = 365 * 86_400;
    let target = target();
    let mut it = Recording::open(&target).await;
    for year in 1..=2 {
        advance(Duration::from_secs(YEAR)).await;
        it.write("k", year);
        it.mark(year * YEAR);
        it.store().await;
    }
    assert_eq!(settled(&target, "7d", false, &[]).await, "7d");
}
