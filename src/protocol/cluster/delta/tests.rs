use proptest::prelude::{prop_assert_eq, proptest};

use super::*;
use crate::cluster::change::tests::{id, joiner, state};
use crate::cluster::{
    Change, ChangeError, drops, edited, groups, with_changes, with_declared, with_ttl,
};
use starling_types::{Bucket, Level, ReplicationFactor, Ttl};

fn bucket(number: u16) -> Bucket {
    Bucket::new(&format!("bucket-{number}")).unwrap()
}

fn first() -> StampedState {
    StampedState::new(state(&["a", "b", "c", "d"]))
}

fn with_properties(bucket: &Bucket, properties: Option<BucketProperties>) -> Change {
    Change { buckets: [(bucket.clone(), properties)].into(), ..Change::default() }
}

/// One of the updates of a cluster state. It may not fit the state.
fn updated(state: &ClusterState, kind: u8, number: u16) -> Result<ClusterState, ChangeError> {
    let bucket = &bucket(number % 5);
    let own = BucketProperties::default();
    match kind {
        0 => with_ttl(
            state,
            &with_properties(bucket, Some(own)),
            bucket,
            format!("{number}s").parse::<Ttl>().ok(),
        ),
        1 => with_changes(state, Err(ChangeError::Nothing), bucket, number.is_multiple_of(2)),
        2 => with_declared(state, Err(ChangeError::Nothing), bucket, number.is_multiple_of(2)),
        3 => with_properties(bucket, Some(BucketProperties { r: Some(Level::One), ..own }))
            .begin(state),
        4 => with_properties(
            bucket,
            Some(BucketProperties { n: ReplicationFactor::new(2).ok(), ..own }),
        )
        .begin(state),
        5 => with_properties(bucket, None).begin(state),
        6 => Change {
            join: vec![joiner(&format!("n{number}"), 9 + u128::from(number))],
            ..Change::default()
        }
        .begin(state),
        7 => Change { dead: [id("d")].into(), ..Change::default() }.begin(state),
        8 => state.switched(),
        9 => state.finished(),
        10 => state.aborted_if(state.transition_id()),
        11 => groups::closed(state, bucket),
        12 => drops::begun(state, bucket),
        13 => drops::confirmed(state, number.into()),
        _ => edited(state, |features| {
            features.note_backup(1 << (number % 64));
            Ok(())
        }),
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap()
}

proptest! {
    #[test]
    fn a_delta_from_any_earlier_state_gives_the_later_one(
        updates in proptest::collection::vec((0..15_u8, 0..200_u16), 1..25),
    ) {
        let mut all = vec![first()];
        for (kind, number) in updates {
            let Ok(next) = updated(&all[all.len() - 1].state, kind, number) else { continue };
            let next = StampedState::new(next);
            for earlier in &all {
                let sent = encoded(&StateDelta::between(earlier, &next).unwrap());
                let applied = postcard::from_bytes::<StateDelta>(&sent).unwrap().apply(earlier).unwrap();
                prop_assert_eq!(&applied.state, &next.state);
                // The decoded copies of the fields count too.
                prop_assert_eq!(applied.state.features.changed_buckets(&next.state.features).len(), 0);
                prop_assert_eq!(applied.state.features.drops(), next.state.features.drops());
            }
            all.push(next);
        }
    }

    #[test]
    fn a_splice_gives_the_new_bytes(
        old in proptest::collection::vec(0..3_u8, 0..12),
        new in proptest::collection::vec(0..3_u8, 0..12),
    ) {
        let new = Bytes::from(new);
        prop_assert_eq!(Splice::between(&old, &new).apply(&old), Some(new));
    }
}

#[test]
fn a_delta_fits_no_other_state_and_a_wrong_one_gives_nothing() {
    let base = first();
    let [one, other] =
        [1, 2].map(|number| base.followed_by(updated(&base.state, 0, number).unwrap()));
    let delta = one.delta.as_deref().unwrap();
    assert!(delta.apply(&other).is_none());
    let wrong = StateDelta { result: other.stamp, ..delta.clone() };
    assert!(wrong.apply(&base).is_none());
}

#[test]
fn the_delta_of_one_more_bucket_does_not_grow_with_the_buckets() {
    let mut last = first();
    let mut sizes = Vec::new();
    for number in 1_000..1_300 {
        let name = bucket(number);
        let ttl = "1h".parse().ok();
        let next = with_ttl(
            &last.state,
            &with_properties(&name, Some(BucketProperties::default())),
            &name,
            ttl,
        );
        last = last.followed_by(with_changes(&last.state, next, &name, true).unwrap());
        sizes.push(encoded(last.delta.as_deref().unwrap()).len());
    }
    assert!(sizes.iter().all(|size| *size < sizes[0] + 10), "{sizes:?}");
}

#[test]
fn no_delta_leads_back_to_an_earlier_state() {
    let earlier = first();
    let later = earlier.followed_by(updated(&earlier.state, 0, 1).unwrap());
    assert!(StateDelta::between(&later, &earlier).is_none());
}
