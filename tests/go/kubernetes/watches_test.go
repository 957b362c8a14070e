// Guarantees about watches that the watch cache relies on.

package kubernetes

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"

	"kvd/tests/suite"
)

const pods = "/registry/pods/"

// TestWatchesAreCreatedInOrder checks that responses arrive in the order of the requests, with IDs that are
// unique in the stream.
func TestWatchesAreCreatedInOrder(t *testing.T) {
	client := connectAndClear(t)
	s := openStreamAfterRead(t)
	const watches = 20
	for i := range watches {
		s.create(watchPrefix(fmt.Sprintf("/registry/%02d/", i), 0))
	}
	byID := map[int64]int{}
	for i := range watches {
		created := s.next()
		suite.Equal(t, "created", created.Created, true)
		_, isDuplicate := byID[created.WatchId]
		suite.Equal(t, "ID is duplicate or negative", isDuplicate || created.WatchId < 0, false)
		byID[created.WatchId] = i
	}
	for i := range watches {
		key := fmt.Sprintf("/registry/%02d/pod", i)
		create(t, client, key, "v")
		message := s.next()
		suite.Equal(t, "watch of "+key, byID[message.WatchId], i)
		suite.Equal(t, "key of the event", string(message.Events[0].Kv.Key), key)
	}
}

func TestEventsHavePrevKV(t *testing.T) {
	client := connectAndClear(t)
	s := openStream(t, client)
	first := create(t, client, pods+"a", "1")
	s.watch(watchPrefix(pods, first))
	second := update(t, client, pods+"a", "2", first)
	deleted, err := client.OptimisticDelete(t.Context(), pods+"a", second, kubernetes.DeleteOptions{})
	suite.Must(t, err)
	again := create(t, client, pods+"a", "3")

	var events []*mvccpb.Event
	for len(events) < 4 {
		events = append(events, s.next().Events...)
	}
	for i, want := range []struct {
		kind              mvccpb.Event_EventType
		value, before     string
		revision, created int64
	}{
		{mvccpb.PUT, "1", "", first, first},
		{mvccpb.PUT, "2", "1", second, first},
		{mvccpb.DELETE, "", "2", deleted.Revision, 0},
		{mvccpb.PUT, "3", "", again, again},
	} {
		event := events[i]
		suite.Equal(t, "type", event.Type, want.kind)
		suite.Equal(t, "key", string(event.Kv.Key), pods+"a")
		suite.Equal(t, "value", string(event.Kv.Value), want.value)
		suite.Equal(t, "revision", event.Kv.ModRevision, want.revision)
		suite.Equal(t, "created", event.Kv.CreateRevision, want.created)
		suite.Equal(t, "has PrevKv", event.PrevKv != nil, want.before != "")
		if event.PrevKv != nil {
			suite.Equal(t, "previous value", string(event.PrevKv.Value), want.before)
		}
	}
}

// TestRevisionIsOneMessage checks that the events of a revision are never split over messages, even between
// progress notifications.
func TestRevisionIsOneMessage(t *testing.T) {
	client := connectAndClear(t)
	s := openStream(t, client)
	// Without a start revision, a lagging member would send the events of connectAndClear's delete.
	now, err := client.Client.Get(t.Context(), pods)
	suite.Must(t, err)
	s.watch(watchPrefix(pods, now.Header.Revision+1))
	const rounds, keys = 20, 60
	done := make(chan error, 1)
	go func() {
		for round := range rounds {
			var puts []clientv3.Op
			for i := range keys {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%02d", pods, i), fmt.Sprint(round)))
			}
			if _, err := client.Txn(t.Context()).Then(puts...).Commit(); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	last, seen := int64(0), 0
	for seen < rounds*keys {
		message := s.requestProgressAndNext()
		count := map[int64]int{}
		for _, event := range message.Events {
			count[event.Kv.ModRevision]++
		}
		for revision, events := range count {
			suite.Equal(t, fmt.Sprint("events of revision ", revision), events, keys)
		}
		if len(message.Events) > 0 {
			if message.Events[0].Kv.ModRevision <= last {
				t.Fatalf("revision %d after %d", message.Events[0].Kv.ModRevision, last)
			}
			last = message.Events[len(message.Events)-1].Kv.ModRevision
		} else if message.Header.Revision < last {
			t.Fatalf("progress to %d after events of %d", message.Header.Revision, last)
		} else {
			last = message.Header.Revision
		}
		seen += len(message.Events)
	}
	suite.Must(t, suite.Next(t, "the writer", done))
}

func TestWatchFromCompactedRevision(t *testing.T) {
	connectAndClear(t)
	// Other members may apply the compaction later.
	client := connectTo(t, suite.Endpoints()[:1])
	first := create(t, client, pods+"a", "1")
	second := update(t, client, pods+"a", "2", first)
	_, err := client.Compact(t.Context(), second)
	suite.Must(t, err)
	s := openStream(t, client)
	id := s.watch(watchPrefix(pods, first))
	canceled := s.next()
	suite.Equal(t, "canceled", canceled.Canceled, true)
	suite.Equal(t, "watch", canceled.WatchId, id)
	suite.Equal(t, "compact revision", canceled.CompactRevision, second)
	// The stream stays open.
	s.watch(watchPrefix(pods, second))
	suite.Equal(t, "event", string(s.next().Events[0].Kv.Value), "2")
}

func TestWatchRejected(t *testing.T) {
	s := openStream(t, connectAndClear(t))
	// A range that ends before its start is the only cause of rejection that needs no users or permissions.
	s.create(&pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte("a")})
	rejected := s.next()
	suite.Equal(t, "created", rejected.Created, true)
	suite.Equal(t, "canceled", rejected.Canceled, true)
	suite.Equal(t, "watch", rejected.WatchId, -1)
	if rejected.CancelReason == "" {
		t.Fatal("the response has no cancel reason")
	}
}

// TestPeriodicProgress checks that an idle watch gets progress notifications only with ProgressNotify.
func TestPeriodicProgress(t *testing.T) {
	client := connectAndClear(t)
	s := openStreamAfterRead(t)
	withoutProgress := s.watch(watchPrefix(pods, 0))
	request := watchPrefix(pods, 0)
	request.ProgressNotify = true
	withProgress := s.watch(request)
	revision := create(t, client, "/registry/other/a", "1")
	for received := 0; received < 3; {
		message := s.next()
		if message.WatchId == withoutProgress {
			t.Fatalf("a watch without ProgressNotify received %v", message)
		}
		suite.Equal(t, "watch", message.WatchId, withProgress)
		suite.Equal(t, "events", len(message.Events), 0)
		if message.Header.Revision >= revision {
			received++
		}
	}
	suite.Equal(t, "revision of the next event", create(t, client, pods+"a", "1"), revision+1)
	for i := range 2 {
		suite.Equal(t, fmt.Sprint("events ", i), len(s.nextWithEvents().Events), 1)
	}
}

func (s *stream) nextWithEvents() *pb.WatchResponse {
	s.t.Helper()
	for {
		if message := s.next(); len(message.Events) > 0 {
			return message
		}
	}
}

// TestRequestedProgress checks that a requested progress notification follows all events up to its revision,
// even while a watch of the stream is unsynced.
func TestRequestedProgress(t *testing.T) {
	client := connectAndClear(t)
	const history = 300
	first := create(t, client, pods+"a", "0")
	last := first
	for i := 1; i < history; i++ {
		last = update(t, client, pods+"a", fmt.Sprint(i), last)
	}
	s := openStreamAfterRead(t)
	s.create(watchPrefix(pods, 0))
	s.create(watchPrefix(pods, first))
	for seen := 0; ; {
		message := s.requestProgressAndNext()
		seen += len(message.Events)
		if message.WatchId == -1 {
			suite.Equal(t, "revision of the progress notification", message.Header.Revision, last)
			suite.Equal(t, "events before the progress notification", seen, history)
			return
		}
	}
}

// TestWatchFromFutureRevision checks that a watch receives nothing before its start revision.
func TestWatchFromFutureRevision(t *testing.T) {
	client := connectAndClear(t)
	now := create(t, client, pods+"a", "0")
	s := openStream(t, client)
	request := watchPrefix(pods, now+4)
	request.ProgressNotify = true
	s.watch(request)
	revision := now
	for i := range 5 {
		s.requestProgress()
		revision = update(t, client, pods+"a", fmt.Sprint(i+1), revision)
	}
	message := s.next()
	suite.Equal(t, "first event", string(message.Events[0].Kv.Value), "4")
	suite.Equal(t, "revision of the first event", message.Events[0].Kv.ModRevision, now+4)
}

// TestCancelKeepsOtherWatches checks that the cancel response names one watch, and that the other watches of
// the stream continue.
func TestCancelKeepsOtherWatches(t *testing.T) {
	client := connectAndClear(t)
	s := openStreamAfterRead(t)
	var ids []int64
	for range 3 {
		ids = append(ids, s.watch(watchPrefix(pods, 0)))
	}
	s.cancel(ids[1])
	canceled := s.next()
	suite.Equal(t, "canceled", canceled.Canceled, true)
	suite.Equal(t, "watch", canceled.WatchId, ids[1])
	create(t, client, pods+"a", "1")
	received := map[int64]bool{}
	for range 2 {
		received[s.next().WatchId] = true
	}
	suite.Equal(t, "both other watches received the event", received[ids[0]] && received[ids[2]], true)
	s.requestProgress()
	suite.Equal(t, "watch ID of the progress notification", s.next().WatchId, -1)
}
