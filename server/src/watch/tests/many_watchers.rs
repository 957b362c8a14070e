//! Many watchers that need memory, work or room in a queue at the same time.

use super::*;

#[test]
fn unfinished_batches_stay_within_the_memory_of_the_lane() {
    let (ring_bytes, batch_bytes, lane_bytes) = (1 << 20, 1 << 20, 20_000);
    let limits = Limits { ring_bytes, batch_bytes, lane_bytes, batch_revisions: 1000, ..LIMITS };
    World::test_with(limits, |world| {
        (0..300).for_each(|_| world.put("a"));
        for _ in 0..20 {
            let mut client = Client::new(&world.lane);
            let past =
                WatchCreateRequest { key: "a".into(), start_revision: 2, ..Default::default() };
            client.create(&world.model, past);
            world.clients.push(client);
        }
        let mut most_bytes = 0;
        while world.hub.stats().lagging > 0 {
            world.clients.iter_mut().for_each(|client| client.read(&world.model, 1));
            let state = world.lane.state();
            let bytes: usize = state.watchers.iter().map(|(_, watcher)| watcher.batch.bytes).sum();
            most_bytes = most_bytes.max(bytes);
            drop(state);
            world.finish_reads();
        }
        assert!((1..=2 * lane_bytes).contains(&most_bytes), "{most_bytes}");
        world.finish();
    });
}

/// The ring has all events of the revision, and a pass over them would need another thread.
#[test]
fn a_watcher_of_one_key_does_not_examine_a_large_revision() {
    World::test_with(Limits { ring_bytes: 8 << 20, ..LIMITS }, |world| {
        let puts: Vec<Change> = (0..9000).map(|n| (format!("a{n}"), Some("x".into()))).collect();
        assert!(world.model.apply(&puts).unwrap().is_large());
        world.publish();
        assert!(world.hub.ring().since(2, 1).is_some(), "the revision fits into the ring");
        let mut client = Client::new(&world.lane);
        let past = WatchCreateRequest { key: "a7".into(), start_revision: 2, ..Default::default() };
        client.create(&world.model, past);
        client.read(&world.model, usize::MAX);
        assert_eq!(world.hub.stats().events, 1);
    });
}

#[test]
fn all_idle_watchers_of_a_stream_get_a_progress_notification() {
    World::test(|world| {
        let mut client = Client::new(&world.lane);
        let idle =
            WatchCreateRequest { key: "a".into(), progress_notify: true, ..Default::default() };
        for _ in 0..10 * LIMITS.queue_responses {
            client.create(&world.model, idle.clone());
        }
        client.read(&world.model, usize::MAX);
        world.put("b");
        world.lane.state().begin_round(client.subscription.stream(), RoundKind::Periodic);
        client.read(&world.model, usize::MAX);
        assert!(client.watchers.values().all(|watcher| watcher.next == 3), "{:?}", client.watchers);
    });
}
