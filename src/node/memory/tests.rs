use futures_util::FutureExt;

use super::*;

const MIB: usize = 1 << 20;

fn room(bytes: usize) -> Arc<Room> {
    Arc::new(Room::new(bytes))
}

fn soon() -> Instant {
    Instant::now() + PATIENCE
}

#[test]
fn a_share_is_given_back_when_it_is_dropped() {
    let room = room(4 * MIB);
    let mut first = room.try_take(3 * MIB).expect("there");
    assert!(room.try_take(2 * MIB).is_none());
    first.shrink_to(2 * MIB);
    let second = room.try_take(2 * MIB).expect("there again");
    assert_eq!(room.held_bytes(), 4 * MIB);
    drop((first, second));
    assert_eq!(room.held_bytes(), 0);
}

#[test]
fn a_request_larger_than_the_budget_takes_all_of_it() {
    let room = room(4 * MIB);
    let all = room.try_take(100 * MIB).expect("there");
    assert!(room.try_take(1).is_none());
    drop(all);
    assert!(room.try_take(1).is_some());
}

#[tokio::test(start_paused = true)]
async fn large_requests_do_not_starve() {
    let room = room(4 * MIB);
    let first = room.try_take(2 * MIB).expect("there");
    let waiting = tokio::spawn({
        let room = Arc::clone(&room);
        async move { room.take(4 * MIB, soon()).await }
    });
    tokio::task::yield_now().await;
    assert!(room.is_wanted());
    assert!(room.try_take(MIB).is_none(), "it must not overtake the waiting request");
    drop(first);
    let all = waiting.await.expect("no panic").expect("its turn");
    assert!(!room.is_wanted());
    assert_eq!(room.held_bytes(), 4 * MIB);
    assert!(room.take(1, soon()).await.is_none(), "nobody waits for ever");
    drop(all);
    assert_eq!(room.held_bytes(), 0, "a timed-out request holds no memory");
}

#[test]
fn bytes_are_counted_for_as_long_as_any_part_of_them_is_held() {
    let room = room(4 * MIB);
    let bytes = room.count(vec![7; 3 * MIB].into());
    let part = bytes.slice(5..10);
    drop(bytes);
    assert_eq!((room.held_bytes(), &part[..]), (3 * MIB, &[7; 5][..]));
    drop(part);
    assert_eq!(room.held_bytes(), 0);
    let small = room.count(vec![7; SMALL_BYTES].into());
    assert_eq!((room.held_bytes(), small.len()), (0, SMALL_BYTES));
}

#[test]
fn an_overdraft_is_repaid_before_new_reservations() {
    let room = room(4 * MIB);
    let first = room.count(vec![0; 3 * MIB].into());
    let second = room.count(vec![0; 3 * MIB].into());
    assert_eq!(room.held_bytes(), 6 * MIB);
    drop(first);
    assert_eq!(room.held_bytes(), 3 * MIB);
    assert!(room.try_take(2 * MIB).is_none());
    assert!(room.try_take(MIB).is_some());
    drop(second);
    assert_eq!(room.held_bytes(), 0);
    assert!(room.try_take(4 * MIB).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_request_releases_its_memory_while_it_waits_for_more() {
    let room = room(4 * MIB);
    let other = room.try_take(MIB).expect("there");
    let mut growing = Growing::default();
    assert!(growing.has_room(&room, SMALL_BYTES) && growing.has_room(&room, 2 * MIB));
    assert!(!growing.has_room(&room, 2 * MIB));
    assert!(growing.is_lacking());
    let waiting = tokio::spawn({
        let room = Arc::clone(&room);
        async move {
            assert!(growing.wait(&room, soon()).await);
            growing.begin();
            // The retry reserves the same amounts in the same steps.
            assert!(growing.has_room(&room, 2 * MIB) && growing.has_room(&room, 2 * MIB));
            growing.take_share()
        }
    });
    tokio::task::yield_now().await;
    assert_eq!(room.held_bytes(), 4 * MIB, "the free memory is reserved for the waiting request");
    drop(other);
    assert!(waiting.await.expect("no panic").is_some());
    assert_eq!(room.held_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn one_second_share_at_a_time_exceeds_the_budget() {
    let room = room(4 * MIB);
    let soon = || Instant::now() + PATIENCE;
    let bodies = [(); 2].map(|()| room.try_take(2 * MIB).expect("there"));
    let first = room.take_second(2 * MIB, soon()).await.expect("it does not wait for itself");
    assert!(room.take_second(2 * MIB, soon()).await.is_none());
    drop(first);
    assert!(room.take_second(2 * MIB, soon()).await.is_some());
    drop(bodies);
    assert_eq!(room.held_bytes(), 0);
}

#[test]
fn threads_do_not_exceed_the_budget_together() {
    let room = room(4 * MIB);
    let _bodies = room.try_take(4 * MIB).expect("there");
    let take_often = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let _timers = runtime.enter();
        for _ in 0..50_000 {
            let _share = room.take_second(MIB, soon()).now_or_never();
            assert!(room.held_bytes() <= 5 * MIB);
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(take_often);
        }
    });
}

#[test]
fn a_client_with_a_small_share_can_read_a_record_of_any_size() {
    let clients = Memory::new(16 * MIB).clients;
    let _stream = clients.try_take(MIB / 4).expect("there");
    let _record = clients.try_take(100 * MIB).expect("there");
    assert!(clients.try_take(100 * MIB).is_none());
}
