// Lists and watches during concurrent writes, moves between members and kills of members. No event may be lost
// or delivered twice.

package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"

	"kvd/tests/suite"
)

const (
	watchedKeys = 30
	// moves is the number of times that each watcher moves to the next member.
	moves        = 12
	moveInterval = time.Second
	// progressRevisions is the number of revisions at which the progress of each member is checked.
	progressRevisions = 100
	// callTimeout limits one call, like the API server's request timeout.
	callTimeout = 3 * time.Second
	endKey      = pods + "zz-end"
)

// keyRevisions models a watch cache: it maps each key to its mod revision.
type keyRevisions map[string]int64

// startWriters starts goroutines that write random keys. They can ignore errors, because each write reads its
// key first. The returned function stops them and waits for their last writes.
func startWriters(t *testing.T, writers int) (stop func()) {
	t.Helper()
	var group sync.WaitGroup
	var isStopped atomic.Bool
	stop = func() {
		isStopped.Store(true)
		group.Wait()
	}
	for range writers {
		client := connect(t)
		// Cleanups run in reverse order, so the writer stops before its client is closed.
		t.Cleanup(stop)
		group.Go(func() {
			for !isStopped.Load() {
				_ = writeOnce(t.Context(), client, fmt.Sprintf("%s%02d", pods, rand.IntN(watchedKeys)))
			}
		})
	}
	return stop
}

func writeOnce(ctx context.Context, client *kubernetes.Client, key string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	got, err := client.Kubernetes.Get(ctx, key, kubernetes.GetOptions{})
	if err != nil {
		return err
	}
	var revision int64
	if got.KV != nil {
		revision = got.KV.ModRevision
	}
	if got.KV != nil && rand.IntN(4) == 0 {
		_, err = client.OptimisticDelete(ctx, key, revision, kubernetes.DeleteOptions{GetOnFailure: true})
	} else {
		_, err = client.OptimisticPut(ctx, key, []byte("v"), revision, kubernetes.PutOptions{GetOnFailure: true})
	}
	return err
}

// list reads all pages at one revision, and starts again after an error.
func list(ctx context.Context, client *kubernetes.Client) (keyRevisions, int64) {
	for {
		if all, revision, err := listOnce(ctx, client); err == nil {
			return all, revision
		}
		if ctx.Err() != nil {
			return nil, 0
		}
	}
}

func listOnce(ctx context.Context, client *kubernetes.Client) (keyRevisions, int64, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	all, page := keyRevisions{}, kubernetes.ListOptions{Limit: 7}
	for {
		response, err := client.List(ctx, pods, page)
		if err != nil {
			return nil, 0, err
		}
		for _, pair := range response.Kvs {
			all[string(pair.Key)] = pair.ModRevision
			page.Continue = string(pair.Key) + "\x00"
		}
		if page.Revision == 0 {
			page.Revision = response.Revision
		}
		if int64(len(response.Kvs)) >= response.Count {
			return all, page.Revision, nil
		}
	}
}

// movingWatcher is a client whose connection the test moves between members.
type movingWatcher struct {
	client *kubernetes.Client
	dialer *suite.MemberDialer
	// lastSender is the ID of the member that sent the last event.
	lastSender atomic.Uint64
}

// listAndWatch lists the keys and watches from that revision. It applies the events to its cache until endKey
// is written.
func (w *movingWatcher) listAndWatch(ctx context.Context) (keyRevisions, error) {
	all, revision := list(ctx, w.client)
	ctx = clientv3.WithRequireLeader(ctx)
	for {
		events := w.client.Watch(ctx, pods, clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithPrevKV())
		for response := range events {
			if response.Err() != nil {
				break
			}
			for _, event := range response.Events {
				if err := all.apply(event, revision); err != nil {
					return nil, err
				}
				revision = event.Kv.ModRevision
				w.lastSender.Store(response.Header.MemberId)
				if string(event.Kv.Key) == endKey {
					return all, nil
				}
			}
		}
		// A "no leader" error ends the watch. The next watch starts after the last event.
		if ctx.Err() != nil {
			return nil, fmt.Errorf("the watch did not deliver the end key; its last revision is %d", revision)
		}
	}
}

// apply updates the cache. The event must be newer than the last one, and its PrevKv must match the cache.
func (c keyRevisions) apply(event *clientv3.Event, last int64) error {
	key, before := string(event.Kv.Key), int64(0)
	if event.PrevKv != nil {
		before = event.PrevKv.ModRevision
	}
	if event.Kv.ModRevision <= last {
		return fmt.Errorf("an event of revision %d arrived after revision %d", event.Kv.ModRevision, last)
	}
	if c[key] != before {
		return fmt.Errorf("%s has mod revision %d, but the event of revision %d has a PrevKv of revision %d", key, c[key], event.Kv.ModRevision, before)
	}
	if event.Type == mvccpb.DELETE {
		delete(c, key)
	} else {
		c[key] = event.Kv.ModRevision
	}
	return nil
}

func TestListAndWatchMissNoEvent(t *testing.T) {
	client := connectAndClear(t)
	const writers, watchers = 4, 6
	var memberIDs []uint64
	for _, memberClient := range connectEach(t) {
		response, err := memberClient.Client.Get(t.Context(), pods)
		suite.Must(t, err)
		memberIDs = append(memberIDs, response.Header.MemberId)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 4*suite.WaitTimeout)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	stopWriters := startWriters(t, writers)
	var all []*movingWatcher
	caches := make(chan keyRevisions, watchers)
	for i := range watchers {
		dialer := suite.NewMemberDialer(suite.Endpoints()[i%len(memberIDs)])
		w := &movingWatcher{client: connectTo(t, nil, dialer.Configure), dialer: dialer}
		all = append(all, w)
		watching.Go(func() {
			cache, err := w.listAndWatch(ctx)
			if err != nil {
				t.Error(err)
			}
			caches <- cache
		})
	}
	for move := 1; move <= moves && !t.Failed(); move++ {
		time.Sleep(moveInterval)
		moveWatchers(t, all, memberIDs, move)
	}
	stopWriters()
	suite.Eventually(t, func() error {
		_, err := client.Put(ctx, endKey, "end")
		return err
	})
	wanted, _ := list(ctx, client)
	for range watchers {
		if cache := suite.Next(t, "a watcher's cache", caches); !maps.Equal(cache, wanted) {
			t.Errorf("a watcher's cache has %v, but the store has %v", cache, wanted)
		}
	}
}

// moveWatchers moves watcher i to member i+offset, and waits until each has an event from its new member.
func moveWatchers(t *testing.T, watchers []*movingWatcher, memberIDs []uint64, offset int) {
	t.Helper()
	for i, w := range watchers {
		w.lastSender.Store(0)
		w.dialer.MoveTo(suite.Endpoints()[(i+offset)%len(memberIDs)])
	}
	for i, w := range watchers {
		want := memberIDs[(i+offset)%len(memberIDs)]
		suite.Eventually(t, func() error {
			if got := w.lastSender.Load(); got != want {
				return fmt.Errorf("watcher %d has its last event from member %x, want %x", i, got, want)
			}
			return nil
		})
	}
}

// TestWatchMatchesListAtProgressRevision checks that no member reports progress to a revision before it has
// sent all events up to that revision.
func TestWatchMatchesListAtProgressRevision(t *testing.T) {
	client := connectAndClear(t)
	before, err := client.Client.Get(t.Context(), pods)
	suite.Must(t, err)
	startWriters(t, 3)
	for i, memberClient := range connectEach(t) {
		t.Run(fmt.Sprint("member ", i), func(t *testing.T) {
			checkProgress(t, client, openStream(t, memberClient), before.Header.Revision+1)
		})
	}
}

// checkProgress applies the events of a watch to a cache. At each progress notification, it compares the cache
// with a list at that revision. It returns after it has compared progressRevisions different revisions.
func checkProgress(t *testing.T, client *kubernetes.Client, s *stream, start int64) {
	s.watch(watchPrefix(pods, start))
	all, compared := keyRevisions{}, map[int64]bool{}
	for len(compared) < progressRevisions {
		message := s.requestProgressAndNext()
		suite.Equal(t, "canceled", message.Canceled, false)
		for _, event := range message.Events {
			if event.Type == mvccpb.DELETE {
				delete(all, string(event.Kv.Key))
			} else {
				all[string(event.Kv.Key)] = event.Kv.ModRevision
			}
		}
		if message.WatchId != -1 {
			continue
		}
		revision := message.Header.Revision
		ctx, cancel := context.WithTimeout(t.Context(), suite.WaitTimeout)
		listed, err := client.Client.Get(ctx, pods, clientv3.WithPrefix(), clientv3.WithRev(revision))
		cancel()
		suite.Must(t, err)
		wanted := keyRevisions{}
		for _, pair := range listed.Kvs {
			wanted[string(pair.Key)] = pair.ModRevision
		}
		if !maps.Equal(all, wanted) {
			t.Fatalf("at revision %d the watch events give %v, but a list returns %v", revision, all, wanted)
		}
		compared[revision] = true
	}
}
