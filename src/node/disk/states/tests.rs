use super::*;
use starling_protocol::cluster::register::{Ask, Vote};
use starling_protocol::cluster::{ChangeError, with_declared};
use starling_storage::{Durability, MemoryStore, Store};
use starling_types::Bucket;
use starling_types::NodeId;

fn with_one_more(state: &StampedState) -> StampedState {
    let bucket = Bucket::new(&format!("bucket-{}", state.stamp.epoch)).unwrap();
    state
        .followed_by(with_declared(&state.state, Err(ChangeError::Nothing), &bucket, true).unwrap())
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, proposer: NodeId::new("b").unwrap(), attempt: 1 }
}

#[tokio::test(start_paused = true)]
async fn each_state_is_read_back_although_most_are_stored_as_deltas() {
    let mut state = crate::tests::formed_state().await;
    let store = MemoryStore::new(Durability::Sync);
    let mut kept = KeptState::default();
    let mut deltas = 0;
    for _ in 0..200 {
        state = with_one_more(&state);
        Directory::new(&store).keep_state(&mut kept, &state).await.unwrap();
        let read = Directory::new(&store.crash()).state().await.unwrap();
        assert_eq!(read.as_ref(), Some(&*state.state));
        deltas += store.get(Space::Meta, MetaKey::StateDelta.into()).await.unwrap().iter().count();
    }
    assert!((150..200).contains(&deltas), "{deltas}");
}

#[tokio::test(start_paused = true)]
async fn an_accepted_delta_stays_binding_for_its_base_only() {
    let base = crate::tests::formed_state().await;
    let next = with_one_more(&base);
    let acceptor = Acceptor::accepting(base.stamp, ballot(3), ClusterState::clone(&next.state));
    let store = MemoryStore::new(Durability::Sync);
    let directory = Directory::new(&store);
    directory
        .keep_accepted_delta(&acceptor, (&ballot(3), next.delta.as_deref().unwrap()))
        .await
        .unwrap();
    assert_eq!(directory.register(&base).await.unwrap(), acceptor);
    assert_eq!(directory.register(&next).await.unwrap(), Acceptor::new(next.stamp));
}

#[tokio::test(start_paused = true)]
async fn promises_in_the_previous_format_stay_binding() {
    let base = crate::tests::formed_state().await;
    let promised = Some((5_u64, NodeId::new("b").unwrap()));
    let earlier = (base.stamp, promised, None::<((u64, NodeId), ClusterState)>);
    let store = MemoryStore::new(Durability::Sync);
    let mut batch = Batch::default();
    batch.put(Space::Meta, MetaKey::Register, frame::encode(1, &earlier));
    store.commit(batch, Syncing::Always).await.unwrap();
    let directory = Directory::new(&store);
    let mut acceptor = directory.register(&base).await.unwrap();
    assert!(matches!(acceptor.vote(Ask::Prepare(ballot(4))), Vote::Outbid(_)));
    assert!(matches!(acceptor.vote(Ask::Prepare(ballot(5))), Vote::Promised(None)));
    directory.keep_register(&acceptor).await.unwrap();
    assert_eq!(
        directory.register(&base).await.unwrap(),
        acceptor,
        "and comes back in the present one"
    );
}
