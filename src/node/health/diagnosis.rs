//! Decides from measured delays whether this node is sick. All resources have the same rule: a delay is a symptom if it
//! is noticeable, lasts, and is several times that of the other nodes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use starling_peer::messages::{Resource, Symptom};

/// A shorter delay makes no node sick.
pub(super) const NOTICEABLE: Duration = Duration::from_millis(20);

/// A node becomes sick at this multiple of the others' delay. It stays sick down to half of both limits.
const SICK_FACTOR: u32 = 4;

/// A node becomes sick after this many slow samples in a row.
const SAMPLES_TO_DECIDE: usize = 5;

/// The comparison begins after this many, so that its result is there in time.
const SAMPLES_TO_COMPARE: usize = 2;

/// A sample describes the present for this long.
const RECENT: Duration = Duration::from_secs(1);

/// The age at which a comparison is repeated, if it has found the other disks as slow. They may only have stalled.
const RECHECK_DISKS_AFTER: Duration = Duration::from_millis(200);

/// How long a sick node must be without a symptom to return. The least exceeds the interval at which an idle disk is
/// tested.
const LEAST_RECOVERY: Duration = Duration::from_secs(5);
const MOST_RECOVERY: Duration = Duration::from_secs(40);

/// A sickness that begins this soon after a return doubles the time of recovery.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);

/// Operators are told of symptoms that have lasted this long. A single stall needs no action.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

/// The longest delay of a resource within one tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DelaySample {
    pub measured: Duration,
    /// The part of `measured` that has another cause, such as this node's own work.
    pub excused: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    /// By [`Resource`].
    series: [DelaySeries; Resource::ALL.len()],
    sickness: Option<Sickness>,
    /// When the node last returned, and the time of recovery that it needed.
    last_return: Option<(Instant, Duration)>,
}

#[derive(Debug)]
struct Sickness {
    symptom: Symptom,
    since: Instant,
    last_seen: Instant,
    recovery: Duration,
}

#[derive(Debug, Default)]
struct DelaySeries {
    /// The newest first.
    samples: VecDeque<(Instant, DelaySample)>,
    comparison: Option<DelayComparison>,
    is_comparing: bool,
}

#[derive(Clone, Copy, Debug)]
struct DelayComparison {
    /// This node's delay when it asked. If all disks hang, a later figure would exceed the others' too.
    own: Duration,
    others: Duration,
    ended: Instant,
}

/// The delay above which a node is sick.
fn limit_beside(others: Duration) -> Duration {
    NOTICEABLE.max(others.saturating_mul(SICK_FACTOR))
}

impl DelaySeries {
    fn add(&mut self, sample: DelaySample) {
        self.samples.push_front((Instant::now(), sample));
        while self.samples.len() > SAMPLES_TO_DECIDE
            && self.samples.back().is_some_and(|(at, _)| at.elapsed() > RECENT)
        {
            self.samples.pop_back();
        }
    }

    /// The delay that each of the latest samples has reached.
    fn sustained(&self, count: usize) -> Duration {
        let latest = self.samples.iter().take(count);
        let least = latest.map(|(_, it)| it.measured.saturating_sub(it.excused)).min();
        least.filter(|_| self.samples.len() >= count).unwrap_or_default()
    }

    fn others(&self) -> Duration {
        self.comparison.map_or(Duration::ZERO, |comparison| comparison.others)
    }

    fn limit(&self) -> Duration {
        limit_beside(self.others())
    }

    fn is_outlier(&self) -> bool {
        let first = self.samples.get(SAMPLES_TO_DECIDE - 1);
        let Some((comparison, (slow_since, _))) = self.comparison.zip(first) else { return false };
        comparison.ended > *slow_since
            && comparison.own > self.limit()
            && self.sustained(SAMPLES_TO_DECIDE) > NOTICEABLE.max(self.limit() / 2)
    }
}

impl Diagnosis {
    /// `None` if this node is healthy.
    pub(super) fn symptom(&self) -> Option<Symptom> {
        self.sickness.as_ref().map(|sickness| sickness.symptom)
    }

    fn slow(&self) -> Option<Resource> {
        self.symptom().map(|symptom| symptom.resource)
    }

    /// The symptom to show to operators.
    pub(super) fn lasting_symptom(&self) -> Option<Symptom> {
        let sickness = self.sickness.as_ref()?;
        (sickness.last_seen - sickness.since >= REPORTED_AFTER).then_some(sickness.symptom)
    }

    /// The longest recent delay.
    pub(super) fn worst(&self, resource: Resource) -> Duration {
        let samples = &self.series[resource as usize].samples;
        samples.iter().map(|(_, it)| it.measured).max().unwrap_or_default()
    }

    /// The figure with which other nodes compare themselves. They judge by their best samples, and this is one of the
    /// worst, so that noise on all nodes makes none sick. A busy disk leaves out its short stalls that have ended.
    /// Otherwise they would hide a sick peer.
    pub(super) fn reported_delay(&self, resource: Resource) -> Duration {
        if resource == Resource::Processor {
            return self.worst(resource);
        }
        let samples = &self.series[resource as usize].samples;
        let mut delays: Vec<Duration> = samples.iter().map(|(_, it)| it.measured).collect();
        let Some(&latest) = delays.first() else { return Duration::ZERO };
        let stalls = if delays.len() > SAMPLES_TO_DECIDE { delays.len() / 4 } else { 0 };
        delays.sort_unstable();
        latest.max(delays[delays.len() - 1 - stalls])
    }

    /// Whether the latest sample would be a symptom if it lasted.
    pub(super) fn suspects(&self, resource: Resource) -> bool {
        let series = &self.series[resource as usize];
        series.sustained(1) > series.limit()
    }

    /// Adds a sample. Returns this node's delay if the caller has to ask for the others', and call [`Self::compared`].
    pub(super) fn add(&mut self, resource: Resource, sample: DelaySample) -> Option<Duration> {
        let is_known = self.slow() == Some(resource);
        let series = &mut self.series[resource as usize];
        series.add(sample);
        let own = series.sustained(SAMPLES_TO_COMPARE);

        let valid_for = match resource {
            // Each peer has to ping its own peers for this comparison.
            Resource::Network => 5 * RECENT,
            Resource::DiskWrites | Resource::DiskReads if !is_known => RECHECK_DISKS_AFTER,
            _ => RECENT,
        };
        let is_outdated = series.comparison.is_none_or(|it| it.ended.elapsed() > valid_for);
        let is_due = if is_known {
            is_outdated
        } else {
            own > series.limit() || (is_outdated && own > NOTICEABLE)
        };
        let compares = is_due && !series.is_comparing;
        series.is_comparing |= compares;

        let is_symptom = if is_known { own > series.limit() / 2 } else { series.is_outlier() };
        if is_symptom {
            let others = series.others();
            self.note(Symptom { resource, own, others });
        }
        compares.then_some(own)
    }

    /// Takes the other nodes' delay. Without one, this node stays as healthy or as sick as it is.
    pub(super) fn compared(&mut self, resource: Resource, own: Duration, others: Option<Duration>) {
        let is_known = self.slow() == Some(resource);
        let series = &mut self.series[resource as usize];
        debug_assert!(series.is_comparing, "only `add` begins a comparison");
        let others = others.unwrap_or(if is_known { series.others() } else { own });
        series.comparison = Some(DelayComparison { own, others, ended: Instant::now() });
        series.is_comparing = false;
    }

    fn note(&mut self, symptom: Symptom) {
        let now = Instant::now();
        let recovery = match self.last_return {
            Some((at, before)) if now - at < RELAPSE_WITHIN => MOST_RECOVERY.min(2 * before),
            _ => LEAST_RECOVERY,
        };
        let begun = Sickness { symptom, since: now, last_seen: now, recovery };
        let sickness = self.sickness.get_or_insert(begun);
        // Of two slow resources, keep naming the first.
        if sickness.symptom.resource == symptom.resource || now - sickness.last_seen > RECENT {
            sickness.symptom = symptom;
            sickness.last_seen = now;
        }
    }

    /// Ends the sickness if its time of recovery has passed.
    pub(super) fn recover(&mut self) {
        if let Some(over) = self.sickness.take_if(|it| it.last_seen.elapsed() >= it.recovery) {
            self.last_return = Some((Instant::now(), over.recovery));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample every 100 ms, with this node's delay and the others'. Returns in how many ticks it was sick.
    async fn sick_ticks(
        diagnosis: &mut Diagnosis,
        ms: impl IntoIterator<Item = (u64, u64)>,
    ) -> usize {
        let mut sick = 0;
        for (own, others) in ms {
            tokio::time::advance(Duration::from_millis(100)).await;
            let sample =
                DelaySample { measured: Duration::from_millis(own), excused: Duration::ZERO };
            if let Some(own) = diagnosis.add(Resource::DiskWrites, sample) {
                diagnosis.compared(Resource::DiskWrites, own, Some(Duration::from_millis(others)));
            }
            diagnosis.recover();
            sick += usize::from(diagnosis.slow().is_some());
        }
        sick
    }

    #[tokio::test(start_paused = true)]
    async fn small_short_and_shared_delays_are_no_sickness() {
        let small = vec![(19, 1); 100];
        let short = [(900, 1), (900, 1), (900, 1), (900, 1), (1, 1)].repeat(20);
        let shared = vec![(390, 100); 100];
        let all_hang = (1..100).map(|tick| (100 * tick, 100 * tick)).collect();
        for delays in [small, short, shared, all_hang] {
            assert_eq!(sick_ticks(&mut Diagnosis::default(), delays).await, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_near_the_limit_stays_aside_until_the_others_are_as_slow() {
        let mut diagnosis = Diagnosis::default();
        assert_eq!(sick_ticks(&mut diagnosis, [(50, 10); 5]).await, 1);
        assert_eq!(diagnosis.lasting_symptom(), None);
        assert_eq!(sick_ticks(&mut diagnosis, [(30, 10); 200]).await, 200);
        assert_eq!(diagnosis.lasting_symptom().unwrap().own.as_millis(), 30);
        assert!(sick_ticks(&mut diagnosis, [(30, 30); 200]).await <= 61);
    }

    #[tokio::test(start_paused = true)]
    async fn one_write_without_an_fsync_does_not_make_an_idle_disk_look_fast() {
        let mut diagnosis = Diagnosis::default();
        sick_ticks(&mut diagnosis, [(40, 40), (0, 40)]).await;
        tokio::time::advance(3 * RECENT).await;
        assert_eq!(diagnosis.reported_delay(Resource::DiskWrites).as_millis(), 40);
    }

    /// Feeds a node and its peer one sample in each tick. Returns the tick in which the node becomes sick.
    async fn sick_beside_peer(ms: impl IntoIterator<Item = (u64, u64)>) -> Option<usize> {
        let mut node = Diagnosis::default();
        let mut peer = Diagnosis::default();
        let sample = |ms| DelaySample { measured: Duration::from_millis(ms), ..Default::default() };
        for (tick, (own, of_peer)) in ms.into_iter().enumerate() {
            tokio::time::advance(Duration::from_millis(75)).await;
            peer.add(Resource::DiskWrites, sample(of_peer));
            if let Some(own) = node.add(Resource::DiskWrites, sample(own)) {
                let others = peer.reported_delay(Resource::DiskWrites);
                node.compared(Resource::DiskWrites, own, Some(others));
            }
            if node.slow().is_some() {
                return Some(tick);
            }
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn short_stalls_of_a_healthy_disk_hide_no_slow_one() {
        for stalls_at in 0..10 {
            let own = |tick| if tick < 20 { 1 } else { 150 };
            let of_peer = |tick| if tick % 10 == stalls_at { 60 } else { 1 };
            let sick_at = sick_beside_peer((0..100).map(|tick| (own(tick), of_peer(tick)))).await;
            assert!(sick_at.is_some_and(|tick| tick <= 28), "{stalls_at}: {sick_at:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_all_disks_makes_none_sick_although_one_recovers_later() {
        for ticks in 1..30 {
            let stall = (1..=ticks).map(|tick| (75 * tick, 75 * tick));
            let delays = [(1, 1); 20].into_iter().chain(stall).chain([(75 * ticks, 1), (1, 1)]);
            assert_eq!(sick_beside_peer(delays).await, None, "{ticks}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_relapse_doubles_the_time_of_recovery() {
        let mut diagnosis = Diagnosis::default();
        for (healthy, aside) in
            [(500, 50), (500, 100), (500, 200), (500, 400), (1_100, 400), (500, 50)]
        {
            let delays = [vec![(150, 1); 5], vec![(1, 1); healthy]].concat();
            assert_eq!(sick_ticks(&mut diagnosis, delays).await, aside);
        }
    }
}
