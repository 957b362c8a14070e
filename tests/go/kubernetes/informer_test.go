// Lists and watches during concurrent writes, endpoint changes and kills of members. No event may be lost or
// delivered twice.

package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

const (
	watchedKeys   = 30
	writeDuration = 12 * time.Second
	// callTimeout limits one call, like the API server's request timeout.
	callTimeout = 3 * time.Second
	endKey      = pods + "zz-end"
)

// keyRevisions models a watch cache: it maps each key to its mod revision.
type keyRevisions map[string]int64

// writeUntil writes random keys until the given time. It can ignore errors, because each write reads its key
// first.
func writeUntil(ctx context.Context, client *kubernetes.Client, until time.Time) (acknowledged int) {
	for time.Now().Before(until) {
		if writeOnce(ctx, client, fmt.Sprintf("%s%02d", pods, rand.IntN(watchedKeys))) == nil {
			acknowledged++
		}
	}
	return acknowledged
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

// listAndWatch lists the keys and watches from that revision. It applies the events to its cache until endKey
// is written. Meanwhile the test moves the connection between members.
func listAndWatch(ctx context.Context, client *kubernetes.Client) (keyRevisions, error) {
	all, revision := list(ctx, client)
	ctx = clientv3.WithRequireLeader(ctx)
	for {
		events := client.Watch(ctx, pods, clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithPrevKV())
		for response := range events {
			if response.Err() != nil {
				break
			}
			for _, event := range response.Events {
				if err := all.apply(event, revision); err != nil {
					return nil, err
				}
				revision = event.Kv.ModRevision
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
	until := time.Now().Add(writeDuration)
	ctx, cancel := context.WithTimeout(t.Context(), writeDuration+2*waitTimeout)
	defer cancel()
	var writing, watching sync.WaitGroup
	acknowledged := make(chan int, writers)
	for range writers {
		ownClient := connect(t)
		writing.Go(func() { acknowledged <- writeUntil(ctx, ownClient, until) })
	}
	caches := make(chan keyRevisions, watchers)
	for i := range watchers {
		ownClient := connect(t)
		watching.Go(func() {
			all, err := listAndWatch(ctx, ownClient)
			if err != nil {
				t.Error(err)
			}
			caches <- all
		})
		watching.Go(func() { rotateEndpoints(ownClient, i, until) })
	}
	writing.Wait()
	eventually(t, waitTimeout, func() error {
		_, err := client.Put(ctx, endKey, "end")
		return err
	})
	watching.Wait()
	close(acknowledged)
	close(caches)
	total := 0
	for writes := range acknowledged {
		total += writes
	}
	if total < 50 {
		t.Fatalf("only %d writes were acknowledged", total)
	}
	wanted, _ := list(ctx, client)
	for all := range caches {
		if !maps.Equal(all, wanted) {
			t.Errorf("a watcher's cache has %v, but the store has %v", all, wanted)
		}
	}
}

// rotateEndpoints switches the client every second between a single member and all members.
func rotateEndpoints(client *kubernetes.Client, start int, until time.Time) {
	for i := start; time.Now().Before(until); i++ {
		time.Sleep(time.Second)
		client.SetEndpoints(endpoints()[i%len(endpoints())])
		time.Sleep(time.Second)
		client.SetEndpoints(endpoints()...)
	}
}

// TestWatchMatchesListAtProgressRevision checks that no member reports progress to a revision before it has
// sent all events up to that revision. Each watcher compares its cache with a list at that revision.
func TestWatchMatchesListAtProgressRevision(t *testing.T) {
	client := connectAndClear(t)
	before, err := client.Client.Get(t.Context(), "/registry/pods")
	must(t, err)
	start, until := before.Header.Revision+1, time.Now().Add(writeDuration/2)
	ctx, cancel := context.WithTimeout(t.Context(), writeDuration+2*waitTimeout)
	defer cancel()
	var group sync.WaitGroup
	for range 3 {
		ownClient := connect(t)
		group.Go(func() { writeUntil(ctx, ownClient, until) })
	}
	checked := make(chan int, len(endpoints()))
	for _, memberClient := range connectEach(t) {
		s := openStream(t, memberClient)
		group.Go(func() { checked <- checkProgress(ctx, t, client, s, start, until) })
	}
	group.Wait()
	close(checked)
	all := slices.Collect(func(yield func(int) bool) {
		for count := range checked {
			if !yield(count) {
				return
			}
		}
	})
	if slices.Max(all) == 0 {
		t.Fatal("no progress notification was compared on any member")
	}
}

// checkProgress returns the number of progress notifications that it compared with a list. It returns early
// if the stream ends, as it does when the member is killed.
func checkProgress(ctx context.Context, t *testing.T, client *kubernetes.Client, s *stream, start int64, until time.Time) int {
	all, checked := keyRevisions{}, 0
	if s.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchPrefix(pods, start)}}) != nil {
		return 0
	}
	for time.Now().Before(until) {
		progress := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
		if s.Send(&pb.WatchRequest{RequestUnion: progress}) != nil {
			return checked
		}
		var message *pb.WatchResponse
		select {
		case message = <-s.messages:
		case <-time.After(100 * time.Millisecond):
			// The server ignores a progress request while a watch of the stream is unsynced.
			continue
		}
		if message == nil || message.Canceled {
			return checked
		}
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
		callCtx, cancel := context.WithTimeout(ctx, callTimeout)
		listed, err := client.Client.Get(callCtx, pods, clientv3.WithPrefix(), clientv3.WithRev(message.Header.Revision))
		cancel()
		if err != nil {
			continue
		}
		wanted := keyRevisions{}
		for _, pair := range listed.Kvs {
			wanted[string(pair.Key)] = pair.ModRevision
		}
		if !maps.Equal(all, wanted) {
			t.Errorf("at revision %d the watch events give %v, but a list returns %v", message.Header.Revision, all, wanted)
		}
		checked++
	}
	return checked
}
