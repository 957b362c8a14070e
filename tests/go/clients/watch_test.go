// Watches: events, start revisions, progress and cancellation.

package clients

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"kvd/tests/suite"
)

// testWatcher is a watch with the events that were received but not yet checked.
type testWatcher struct {
	*fixture
	channel clientv3.WatchChan
	events  []*clientv3.Event
}

// watch starts a watch and waits until it is created.
func (f *fixture) watch(t *testing.T, name string, options ...clientv3.OpOption) *testWatcher {
	t.Helper()
	channel := f.Watch(f.ctx, f.key(name), append(options, clientv3.WithCreatedNotify())...)
	suite.Equal(t, "created", suite.Next(t, "the watch", channel).Created, true)
	return &testWatcher{fixture: f, channel: channel}
}

func (w *testWatcher) next(t *testing.T) *clientv3.Event {
	t.Helper()
	for len(w.events) == 0 {
		response := suite.Next(t, "an event", w.channel)
		suite.Must(t, response.Err())
		w.events = response.Events
	}
	event := w.events[0]
	w.events = w.events[1:]
	return event
}

// expect checks the next events, each written as `PUT a=1` or `DELETE a`.
func (w *testWatcher) expect(t *testing.T, want ...string) {
	t.Helper()
	for _, want := range want {
		event := w.next(t)
		got := fmt.Sprint(event.Type, " ", strings.TrimPrefix(string(event.Kv.Key), w.prefix))
		if event.Type == clientv3.EventTypePut {
			got += "=" + string(event.Kv.Value)
		}
		suite.Equal(t, "event", got, want)
	}
}

func TestWatchRanges(t *testing.T) {
	f := newFixture(t)
	one := f.watch(t, "b")
	prefix := f.watch(t, "b", clientv3.WithPrefix())
	span := f.watch(t, "b", clientv3.WithRange(f.key("c")))
	from := f.watch(t, "c", clientv3.WithFromKey())
	for _, name := range []string{"a", "b", "b1", "c"} {
		f.put(t, name, "v")
	}
	_, err := f.Delete(f.ctx, f.key("b"))
	suite.Must(t, err)
	f.put(t, "b", "end")
	f.put(t, "d", "end")
	one.expect(t, "PUT b=v", "DELETE b", "PUT b=end")
	prefix.expect(t, "PUT b=v", "PUT b1=v", "DELETE b", "PUT b=end")
	span.expect(t, "PUT b=v", "PUT b1=v", "DELETE b", "PUT b=end")
	from.expect(t, "PUT c=v", "PUT d=end")
}

func TestWatchPrevKV(t *testing.T) {
	f := newFixture(t)
	w := f.watch(t, "a", clientv3.WithPrevKV())
	f.put(t, "a", "1")
	f.put(t, "a", "2")
	deleted, err := f.Delete(f.ctx, f.key("a"))
	suite.Must(t, err)

	created := w.next(t)
	suite.Equal(t, "create", created.IsCreate(), true)
	if created.PrevKv != nil {
		t.Fatalf("a new key has the previous value %v", created.PrevKv)
	}
	changed := w.next(t)
	suite.Equal(t, "modify", changed.IsModify(), true)
	suite.Equal(t, "previous value", string(changed.PrevKv.Value), "1")
	deletion := w.next(t)
	suite.Equal(t, "type", deletion.Type, clientv3.EventTypeDelete)
	suite.Equal(t, "previous value of the delete", string(deletion.PrevKv.Value), "2")
	suite.Equal(t, "revision of the delete", deletion.Kv.ModRevision, deleted.Header.Revision)
	suite.Equal(t, "value", len(deletion.Kv.Value), 0)
}

func TestWatchFromThePast(t *testing.T) {
	f := newFixture(t)
	first := f.put(t, "a", "0").Header.Revision
	var want []string
	for i := range 300 {
		f.put(t, "a", fmt.Sprint(i))
		want = append(want, fmt.Sprint("PUT a=", i))
	}
	w := f.watch(t, "a", clientv3.WithRev(first+1))
	f.put(t, "a", "live")
	w.expect(t, append(want, "PUT a=live")...)
}

func TestWatchFromTheFuture(t *testing.T) {
	f := newFixture(t)
	start := f.put(t, "a", "now").Header.Revision + 3
	w := f.watch(t, "a", clientv3.WithRev(start))
	var want []string
	for i := range 5 {
		// The expiry of an earlier test's lease may take a revision between two puts.
		if f.put(t, "a", fmt.Sprint(i)).Header.Revision >= start {
			want = append(want, fmt.Sprint("PUT a=", i))
		}
	}
	w.expect(t, want...)
}

func TestWatchFilters(t *testing.T) {
	f := newFixture(t)
	noPuts := f.watch(t, "", clientv3.WithPrefix(), clientv3.WithFilterPut())
	noDeletes := f.watch(t, "", clientv3.WithPrefix(), clientv3.WithFilterDelete())
	for _, name := range []string{"a", "b"} {
		f.put(t, name, "v")
		_, err := f.Delete(f.ctx, f.key(name))
		suite.Must(t, err)
	}
	noPuts.expect(t, "DELETE a", "DELETE b")
	noDeletes.expect(t, "PUT a=v", "PUT b=v")
}

func TestWatchTxnIsOneResponse(t *testing.T) {
	f := newFixture(t)
	w := f.watch(t, "", clientv3.WithPrefix())
	const keys = 100
	var puts []clientv3.Op
	for i := range keys {
		puts = append(puts, clientv3.OpPut(f.key(fmt.Sprintf("%03d", i)), "v"))
	}
	done, err := f.Txn(f.ctx).Then(puts...).Commit()
	suite.Must(t, err)
	response := suite.Next(t, "the events", w.channel)
	suite.Equal(t, "events", len(response.Events), keys)
	for _, event := range response.Events {
		suite.Equal(t, "revision", event.Kv.ModRevision, done.Header.Revision)
	}
}

// TestWatchFragments checks that a client receives a revision that exceeds its message limit only in
// fragments.
func TestWatchFragments(t *testing.T) {
	f := newFixture(t)
	// The limit is above the server's fragment size of 2 MiB, and below the size of all values.
	const keys, valueBytes, messageBytesMax = 8, 500 << 10, 3 << 20
	value := strings.Repeat("x", valueBytes)
	var revisions []int64
	for i := range keys {
		revisions = append(revisions, f.put(t, fmt.Sprint(i), value).Header.Revision)
	}
	// Each watch has its own client, because a message that is too large ends the whole stream.
	watch := func(options ...clientv3.OpOption) *testWatcher {
		limited := *f
		limited.Client = connect(t, func(config *clientv3.Config) {
			config.MaxCallSendMsgSize, config.MaxCallRecvMsgSize = messageBytesMax, messageBytesMax
		})
		return limited.watch(t, "", append(options, clientv3.WithPrefix(), clientv3.WithPrevKV())...)
	}
	fragmented := watch(clientv3.WithRev(revisions[0]), clientv3.WithFragment())
	whole := watch(clientv3.WithRev(revisions[keys-1] + 1))
	for i := range keys {
		event := fragmented.next(t)
		suite.Equal(t, "key", string(event.Kv.Key), f.key(fmt.Sprint(i)))
		suite.Equal(t, "length", len(event.Kv.Value), valueBytes)
	}

	// The delete is one revision, and its events have all previous values.
	_, err := f.Delete(f.ctx, f.prefix, clientv3.WithPrefix())
	suite.Must(t, err)
	response := suite.Next(t, "the deletes", fragmented.channel)
	suite.Must(t, response.Err())
	suite.Equal(t, "events in the joined fragments", len(response.Events), keys)
	for i, event := range response.Events {
		suite.Equal(t, "key", string(event.Kv.Key), f.key(fmt.Sprint(i)))
		suite.Equal(t, "length of the previous value", len(event.PrevKv.Value), valueBytes)
	}
	response = suite.Next(t, "the end of the watch without fragments", whole.channel)
	suite.Equal(t, "code without fragments", status.Code(response.Err()), codes.ResourceExhausted)
}

func TestWatchCompacted(t *testing.T) {
	// Other members may apply the compaction later.
	f := newSingleEndpointFixture(t)
	first := f.put(t, "a", "1").Header.Revision
	second := f.put(t, "a", "2").Header.Revision
	_, err := f.Compact(f.ctx, second)
	suite.Must(t, err)
	channel := f.Watch(f.ctx, f.key("a"), clientv3.WithRev(first))
	response := suite.Next(t, "the end of the watch", channel)
	expectError(t, response.Err(), rpctypes.ErrCompacted)
	suite.Equal(t, "canceled", response.Canceled, true)
	suite.Equal(t, "compact revision", response.CompactRevision, second)
	waitClosed(t, "the watch", channel)
	f.put(t, "a", "3")
	again := f.watch(t, "a", clientv3.WithRev(second))
	again.expect(t, "PUT a=2", "PUT a=3")
}

func TestWatchProgress(t *testing.T) {
	f := newFixture(t)
	// This context gives the watch its own stream, because progress covers all watches of a stream.
	ctx := clientv3.WithRequireLeader(f.ctx)
	revision := f.put(t, "a", "1").Header.Revision
	channel := f.Watch(ctx, f.key("a"), clientv3.WithCreatedNotify())
	suite.Next(t, "the watch", channel)
	for {
		suite.Must(t, f.RequestProgress(ctx))
		response := suite.Next(t, "progress", channel)
		suite.Must(t, response.Err())
		if response.IsProgressNotify() && response.Header.Revision >= revision {
			return
		}
	}
}

func TestWatchProgressIsNotAheadOfEvents(t *testing.T) {
	f := newFixture(t)
	ctx := clientv3.WithRequireLeader(f.ctx)
	const writes = 200
	channel := f.Watch(ctx, f.prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	suite.Next(t, "the watch", channel)
	done := make(chan error, 1)
	go func() {
		for i := range writes {
			if _, err := f.Put(f.ctx, f.key("a"), fmt.Sprint(i)); err != nil {
				done <- err
				return
			}
			if err := f.RequestProgress(ctx); err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	for seen, progress := 0, int64(0); seen < writes; {
		var response clientv3.WatchResponse
		select {
		case received, ok := <-channel:
			if !ok {
				t.Fatal("the watch has ended")
			}
			response = received
		case err := <-done:
			suite.Must(t, err)
			// The writer has finished, and events are still due. A nil channel disables this case.
			done = nil
			continue
		case <-time.After(suite.WaitTimeout):
			t.Fatalf("no events and no progress within %v", suite.WaitTimeout)
		}
		suite.Must(t, response.Err())
		if response.IsProgressNotify() {
			progress = response.Header.Revision
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision <= progress {
				t.Fatalf("an event of revision %d after progress to %d", event.Kv.ModRevision, progress)
			}
			suite.Equal(t, "value", string(event.Kv.Value), fmt.Sprint(seen))
			seen++
		}
	}
}

func TestWatchPeriodicProgress(t *testing.T) {
	f := newFixture(t)
	revision := f.put(t, "a", "1").Header.Revision
	w := f.watch(t, "a", clientv3.WithProgressNotify())
	for {
		response := suite.Next(t, "progress", w.channel)
		suite.Must(t, response.Err())
		if response.IsProgressNotify() && response.Header.Revision >= revision {
			return
		}
	}
}

func TestWatchRequiresLeader(t *testing.T) {
	f := newFixture(t)
	channel := f.Watch(clientv3.WithRequireLeader(f.ctx), f.key("a"), clientv3.WithCreatedNotify())
	suite.Next(t, "the watch", channel)
	f.put(t, "a", "1")
	w := &testWatcher{fixture: f, channel: channel}
	w.expect(t, "PUT a=1")
}

func TestWatchCanceled(t *testing.T) {
	f := newFixture(t)
	ctx, cancel := context.WithCancel(f.ctx)
	canceled := f.Watch(ctx, f.key("a"), clientv3.WithCreatedNotify())
	suite.Next(t, "the watch", canceled)
	remaining := f.watch(t, "a")
	cancel()
	waitClosed(t, "the watch that was canceled", canceled)
	f.put(t, "a", "1")
	remaining.expect(t, "PUT a=1")
}

func TestWatchMany(t *testing.T) {
	f := newFixture(t)
	const watches, keys = 100, 5
	var all []*testWatcher
	for range watches {
		all = append(all, f.watch(t, "", clientv3.WithPrefix()))
	}
	var want []string
	for i := range keys {
		f.put(t, fmt.Sprint(i), "v")
		want = append(want, fmt.Sprintf("PUT %d=v", i))
	}
	for _, w := range all {
		w.expect(t, want...)
	}
}

// TestWatchResumesElsewhere checks that a watch misses no event and repeats none when its connection is closed
// and the client connects to the next member. This must also hold while members are being killed.
func TestWatchResumesElsewhere(t *testing.T) {
	f := newFixture(t)
	all := suite.Endpoints()
	dialer := suite.NewMemberDialer(all[len(all)-1])
	moving := *f
	moving.Client = connect(t, dialer.Configure)
	w := moving.watch(t, "a")
	written, received := 0, 0
	write := func() {
		for range 5 {
			f.put(t, "a", fmt.Sprint(written))
			written++
		}
	}
	receiveFrom := func(endpoint string) {
		member, err := f.Status(f.ctx, endpoint)
		suite.Must(t, err)
		for received < written {
			response := suite.Next(t, "events", w.channel)
			suite.Must(t, response.Err())
			suite.Equal(t, "member that sent the events", response.Header.MemberId, member.Header.MemberId)
			for _, event := range response.Events {
				suite.Equal(t, "value", string(event.Kv.Value), fmt.Sprint(received))
				received++
			}
		}
	}
	write()
	receiveFrom(all[len(all)-1])
	for _, endpoint := range all {
		dialer.Disconnect()
		write()
		dialer.MoveTo(endpoint)
		receiveFrom(endpoint)
		write()
		receiveFrom(endpoint)
	}
}
