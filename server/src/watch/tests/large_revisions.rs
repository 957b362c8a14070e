//! Revisions with many events, which are published late or need much memory.

use super::*;

fn client_of_all_keys(world: &World) -> Client {
    let mut client = Client::new(&world.lane);
    let all = WatchCreateRequest { key: "a".into(), range_end: "\0".into(), ..Default::default() };
    client.create(&world.model, all);
    client.read(&world.model, usize::MAX);
    client
}

#[test]
fn the_events_of_many_watchers_stay_within_the_memory_of_the_lane() {
    World::test(|world| {
        world.clients = (0..100).map(|_| client_of_all_keys(world)).collect();
        let puts: Vec<Change> = (0..10).map(|n| (format!("a{n}"), Some("x".into()))).collect();
        world.model.apply(&puts);
        world.publish();
        world.advance();
        assert!(world.hub.ring().since(2, 1).is_some(), "the revision fits into the ring");
        let held_bytes = world.lane.state().held_bytes;
        assert!(held_bytes <= 2 * LIMITS.lane_bytes, "{held_bytes}");

        // These watchers are not slow, so a compaction must not cancel them.
        world.put("a");
        world.model.compact(3);
        world.settle();
        assert_eq!(world.hub.stats().watchers, 100);
        world.finish();
    });
}

#[test]
fn a_request_for_the_progress_waits_for_a_revision_that_is_not_published_yet() {
    World::test(|world| {
        world.put("b");
        let deletion = world.model.apply(&[("b".into(), None)]).unwrap();
        let mut client = client_of_all_keys(world);
        client.progress();
        world.clients.push(client);
        world.settle();
        assert_eq!(world.clients[0].progress_revision, None);

        world.hub.publish(vec![deletion]);
        world.settle();
        assert_eq!(world.clients[0].progress_revision, Some(3));
    });
}

#[test]
fn a_large_revision_is_read_on_another_thread() {
    World::test(|world| {
        world.put("a");
        let puts: Vec<Change> = (0..10_000).map(|n| (format!("b{n}"), Some("x".into()))).collect();
        assert!(world.model.apply(&puts).unwrap().is_large());
        world.publish();
        let mut client = Client::new(&world.lane);
        let (key, range_end) = ("a".into(), "\0".into());
        let all = WatchCreateRequest { key, range_end, start_revision: 3, ..Default::default() };
        client.create(&world.model, all);
        client.read(&world.model, usize::MAX);
        assert_eq!(world.hub.stats().events, 0);
        world.clients.push(client);
        world.settle();
        assert_eq!(world.hub.stats().events, puts.len());
        world.finish();
    });
}
