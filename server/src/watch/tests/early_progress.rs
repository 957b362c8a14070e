//! Progress notifications that follow a write. A pause ends only while a test lets time pass.

use super::*;

/// Runs `test` with one client, whose watchers of the key `a` have or lack `progress_notify`.
fn with_watchers(limits: Limits, progress_notify: &[bool], test: impl FnOnce(&mut World)) {
    World::test_with(limits, |world| {
        let mut client = Client::new(&world.lane);
        for &progress_notify in progress_notify {
            let create =
                WatchCreateRequest { key: "a".into(), progress_notify, ..Default::default() };
            client.create(&world.model, create);
        }
        world.clients.push(client);
        world.settle();
        test(world);
    });
}

impl World {
    fn ask_for_progress(&mut self) {
        self.clients[0].progress();
        self.settle();
    }

    /// Lets time pass, and returns the watch ID and revision of each notification that the client got.
    fn notified_within(&mut self, time: Duration) -> Vec<(i64, i64)> {
        self.settle();
        if !time.is_zero() {
            self.runtime.block_on(tokio::time::sleep(time));
            self.settle();
        }
        std::mem::take(&mut self.clients[0].notified)
    }

    fn notified_after_put(&mut self, key: &str) -> Vec<(i64, i64)> {
        self.put(key);
        self.notified_within(Duration::ZERO)
    }
}

/// Longer than the pause of each stream of these tests.
const LATER: Duration = Duration::from_millis(100);

#[test]
fn writes_are_reported_after_a_request_to_the_watchers_that_want_it() {
    with_watchers(LIMITS, &[false, true], |world| {
        assert_eq!(world.notified_after_put("b"), [], "the stream has not asked");
        world.ask_for_progress();
        assert_eq!(world.notified_within(LATER), [], "nothing was written");
        for revision in [3, 4] {
            assert_eq!(world.notified_after_put("b"), [(1, revision)]);
            assert_eq!(world.notified_within(LATER), []);
        }
        assert_eq!(world.notified_after_put("a"), [], "the event has the revision");
    });
}

#[test]
fn writes_during_the_pause_share_one_notification() {
    with_watchers(LIMITS, &[true], |world| {
        world.ask_for_progress();
        assert_eq!(world.notified_after_put("b"), [(0, 2)]);
        for key in ["b", "a", "b"] {
            assert_eq!(world.notified_after_put(key), []);
        }
        assert_eq!(world.notified_within(LATER), [(0, 5)]);
    });
}

#[test]
fn a_pause_outlasts_the_time_after_a_request() {
    let early_progress_pause = Duration::from_secs(3600);
    let limits = Limits { early_progress_time: Some(LATER), early_progress_pause, ..LIMITS };
    with_watchers(limits, &[true], |world| {
        let mut notified = Vec::new();
        for _ in 0..3 {
            world.ask_for_progress();
            world.put("b");
            notified.extend(world.notified_within(2 * LATER));
            // This event makes the stream notice that the time is over.
            notified.extend(world.notified_after_put("a"));
        }
        assert!(notified.len() <= 1, "{notified:?}");
    });
}

#[test]
fn the_watchers_of_a_stream_share_its_rate() {
    const WATCHERS: usize = 10;
    with_watchers(LIMITS, &[true; WATCHERS], |world| {
        let (began, mut notified) = (std::time::Instant::now(), Vec::new());
        for _ in 0..50 {
            world.ask_for_progress();
            world.put("b");
            notified.extend(world.notified_within(LIMITS.early_progress_pause));
        }
        let pauses = began.elapsed().div_duration_f64(LIMITS.early_progress_pause) as usize;
        assert!((2 * WATCHERS..=pauses + WATCHERS).contains(&notified.len()), "{notified:?}");
        let of_first = notified.iter().filter(|(id, _)| *id == 0).count();
        assert_eq!(of_first * WATCHERS, notified.len(), "each watcher gets its share");
    });
}

#[test]
fn no_write_is_reported_when_the_time_is_over_or_there_is_none() {
    for early_progress_time in [Some(LATER / 2), None] {
        with_watchers(Limits { early_progress_time, ..LIMITS }, &[true], |world| {
            world.ask_for_progress();
            if let Some(time) = early_progress_time {
                assert_eq!(world.notified_within(2 * time), []);
            }
            world.put("b");
            assert_eq!(world.notified_within(LATER), []);
        });
    }
}
