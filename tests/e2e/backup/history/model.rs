//! Seeded runs against a model: writes, drops, backups, restores and undos in all kinds of bucket, with commands that are
//! killed at random moments. `HISTORY_SEED` chooses another seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::Utc;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{PATIENCE, Site, parse};

const KINDS: [&str; 4] =
    ["siblings", "lww --resolve lww", "documents --documents true", "exact --exact true"];
const BUCKETS: [&str; 4] = ["siblings", "lww", "documents", "exact"];

/// It has no history, so it comes back from the last backup.
const PLAIN: &str = "plain";

const KEYS: u32 = 12;

type Values = BTreeMap<String, Value>;

/// The values of each bucket.
type State = BTreeMap<&'static str, Values>;

/// A difference from the model.
type Checked = Result<(), String>;

#[derive(Clone, Copy, Debug)]
enum Step {
    KillFollower,
    Undo,
    RestoreCopy,
    DropAndRestore,
    Backup,
}

#[derive(Clone)]
struct Moment {
    times: BTreeMap<&'static str, String>,
    state: State,
}

struct Run {
    site: Site,
    random: StdRng,
    state: State,
    moments: Vec<Moment>,
    writes: u32,
    saved: Values,
}

impl Run {
    /// Writes or deletes some keys of each bucket, and returns them.
    async fn write(&mut self) -> BTreeSet<(&'static str, String)> {
        let mut written = BTreeSet::new();
        for bucket in BUCKETS.into_iter().chain([PLAIN]) {
            for key in (0..KEYS).map(|key| key.to_string()) {
                match self.random.random_range(0..5) {
                    0 if self.state.entry(bucket).or_default().remove(&key).is_some() => {
                        self.site.delete(&format!("{bucket}/{key}")).await;
                    }
                    1 | 2 => self.put(bucket, &key).await,
                    _ => continue,
                }
                written.insert((bucket, key));
            }
        }
        written
    }

    async fn put(&mut self, bucket: &'static str, key: &str) {
        self.writes += 1;
        let value = json!({"write": self.writes});
        self.site.put(&format!("{bucket}/{key}"), value.clone()).await;
        self.state.entry(bucket).or_default().insert(key.into(), value);
    }

    /// Follows until each history has all writes so far.
    async fn moment(&mut self) -> Moment {
        let now = Utc::now();
        let mut times = BTreeMap::new();
        while times.len() < BUCKETS.len() {
            assert!(Utc::now() < now + PATIENCE, "the follower does not catch up");
            let follower = self.site.follow();
            for bucket in BUCKETS {
                follower.logs(&format!("{bucket}: co")).await;
            }
            follower.stop().await;
            for bucket in BUCKETS {
                let listed = self.site.listed(bucket).await;
                let latest = listed["latest"].as_str().filter(|time| parse(time) > now);
                times.extend(latest.map(|time| (bucket, time.to_owned())));
            }
        }
        self.moments.push(Moment { times, state: self.state.clone() });
        self.moments[self.moments.len() - 1].clone()
    }

    /// Starts a command, and kills it at a random moment unless it has ended by then.
    async fn interrupt(&mut self, line: &str) {
        let mut command =
            self.site.shell.command(&self.site.with_target(line)).spawn().expect("it starts");
        sleep(Duration::from_millis(self.random.random_range(0..400))).await;
        command.kill().await.expect("killed");
    }

    /// Interrupts a command, and continues it. Returns its messages.
    async fn run(&mut self, line: &str) -> String {
        self.interrupt(line).await;
        let output =
            self.site.shell.command(&self.site.with_target(line)).output().await.expect("it runs");
        format!("{line}: {}", String::from_utf8_lossy(&output.stderr))
    }

    async fn undo(&mut self) -> Checked {
        let from = self.moment().await;
        self.write().await;
        let to = self.moment().await;
        let later = self.write().await;
        for bucket in BUCKETS {
            let values = self.state.entry(bucket).or_default();
            for key in (0..KEYS).map(|key| key.to_string()) {
                let before = from.state[bucket].get(&key);
                if before != to.state[bucket].get(&key) && !later.contains(&(bucket, key.clone())) {
                    values.remove(&key);
                    values.extend(before.map(|value| (key, value.clone())));
                }
            }
            let window = format!("--from {} --to {}", from.times[bucket], to.times[bucket]);
            let said = self.run(&format!("undo {bucket} {window} --partial --yes")).await;
            compare(&self.site, bucket, &self.state[bucket], &said).await?;
        }
        Ok(())
    }

    async fn restore_copy(&mut self) -> Checked {
        self.moment().await;
        let moment = self.moments[self.random.random_range(1..self.moments.len())].clone();
        for bucket in BUCKETS {
            let copy = format!("copy-{}-{bucket}-x", self.writes);
            let time = &moment.times[bucket];
            let said =
                self.run(&format!("restore --bucket {bucket} --at {time} --as {copy}")).await;
            compare(&self.site, &copy, &moment.state[bucket], &said).await?;
            self.site.shell.ends(0, &format!("bucket drop {copy} --yes")).await;
        }
        Ok(())
    }

    /// Follows the advice if the clients' keys have made another kind of bucket.
    async fn drop_and_restore(&mut self) -> Checked {
        let moment = self.moment().await;
        for bucket in BUCKETS {
            let drop = format!("bucket drop {bucket} --yes");
            self.site.shell.ends(0, &drop).await;
            for key in [0, 1, 2, KEYS] {
                self.put(bucket, &key.to_string()).await;
            }
            let restore =
                format!("restore --bucket {bucket} --at {} --only-missing", moment.times[bucket]);
            let mut said = self.run(&restore).await;
            if ["documents", "exact"].contains(&bucket) {
                assert!(said.contains("1. Stop its clients") && said.contains(&drop), "{said}");
                let file = self.site.folder.path().join(format!("{bucket}-{}", self.writes));
                self.site.shell.ends(0, &format!("export {bucket} {}", file.display())).await;
                self.site.shell.ends(0, &drop).await;
                said = self.run(&restore).await;
                self.site.shell.ends(0, &format!("import {bucket} {}", file.display())).await;
            }
            compare(&self.site, bucket, &self.state[bucket], &said).await?;
        }
        Ok(())
    }

    async fn take(&mut self, step: Step) -> Checked {
        self.write().await;
        match step {
            Step::KillFollower => {
                let mut follower = self.site.follow();
                follower.logs("exact: co").await;
                self.write().await;
                follower.process.kill().await.expect("killed");
            }
            Step::Undo => self.undo().await?,
            Step::RestoreCopy => self.restore_copy().await?,
            Step::DropAndRestore => self.drop_and_restore().await?,
            Step::Backup => {
                self.interrupt("create").await;
                self.site.backup(0, "create").await;
                self.saved = self.state[PLAIN].clone();
            }
        }
        Ok(())
    }

    async fn recover(mut self) -> Checked {
        self.moment().await;
        let new = Site { target: self.site.target.clone(), ..Site::start(1, &[]).await };
        let _lost = std::mem::replace(&mut self.site, new);
        self.state.insert(PLAIN, self.saved.clone());
        let said = self.run("recover --yes").await;
        for (bucket, values) in &self.state {
            compare(&self.site, bucket, values, &said).await?;
        }
        Ok(())
    }
}

async fn compare(site: &Site, bucket: &str, expected: &Values, said: &str) -> Checked {
    let found = site.values(bucket).await;
    if found == json!(expected) {
        Ok(())
    } else {
        Err(format!("{bucket} has {found}, and not {}, after {said}", json!(expected)))
    }
}

async fn play(seed: u64, bug: &str, steps: &mut [Step]) -> Result<Run, String> {
    let mut site = Site::start(1, &KINDS).await;
    site.shell = site.shell.with("PLANTED_BUG", bug);
    let mut random = StdRng::seed_from_u64(seed);
    steps.shuffle(&mut random);
    let mut run = Run {
        site,
        random,
        state: State::new(),
        moments: Vec::new(),
        writes: 0,
        saved: Values::new(),
    };
    run.write().await;
    run.moment().await;
    for step in steps {
        run.take(*step).await.map_err(|why| format!("seed {seed}, {step:?}: {why}"))?;
    }
    Ok(run)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeded_history_agrees_with_its_model() {
    let seed = std::env::var("HISTORY_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut steps =
        [Step::KillFollower, Step::Undo, Step::RestoreCopy, Step::DropAndRestore, Step::Backup];
    play(seed, "", &mut steps).await.unwrap().recover().await.unwrap();
}

#[cfg(feature = "sim")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_model_of_a_history_finds_the_planted_bugs() {
    let bugs = [
        ("DeletionsSkipped", Step::RestoreCopy),
        ("LaterWritesUndone", Step::Undo),
        ("NewKeysReplaced", Step::DropAndRestore),
    ];
    for (bug, step) in bugs {
        assert!(play(1, bug, &mut [step]).await.is_err(), "{bug} was not found");
    }
}
