// Guarantees about revisions. The API server uses revisions as the resource versions of objects.

package kubernetes

import (
	"context"
	"fmt"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"kvd/tests/suite"
)

func TestFreshStoreIsAtRevisionOne(t *testing.T) {
	for _, client := range connectEach(t) {
		response, err := client.Client.Get(t.Context(), "/registry/pods")
		suite.Must(t, err)
		suite.Equal(t, "revision of an empty store", response.Header.Revision, 1)
	}
	suite.Equal(t, "revision of the first write", create(t, connect(t), "/registry/pods/a", "1"), 2)
}

// writeRecord is a write with the revision from its response.
type writeRecord struct {
	key      string
	revision int64
	deleted  bool
}

// cycleKey creates, updates and deletes a key in each round. The key must have no other writer.
func cycleKey(ctx context.Context, client *kubernetes.Client, key string, rounds int) ([]writeRecord, error) {
	var all []writeRecord
	for round := range rounds {
		var revision int64
		for step := range 3 {
			put, err := client.OptimisticPut(ctx, key, fmt.Append(nil, round, step), revision, kubernetes.PutOptions{GetOnFailure: step > 0})
			if err != nil || !put.Succeeded {
				return nil, fmt.Errorf("%s, round %d, step %d: %v, %v", key, round, step, put, err)
			}
			revision = put.Revision
			all = append(all, writeRecord{key, revision, false})
		}
		stale, err := client.OptimisticDelete(ctx, key, revision-1, kubernetes.DeleteOptions{GetOnFailure: true})
		if err != nil || stale.Succeeded || stale.KV.ModRevision != revision {
			return nil, fmt.Errorf("%s, round %d: unexpected result of a delete with a stale revision: %v, %v", key, round, stale, err)
		}
		deleted, err := client.OptimisticDelete(ctx, key, revision, kubernetes.DeleteOptions{})
		if err != nil || !deleted.Succeeded {
			return nil, fmt.Errorf("%s, round %d: not deleted: %v, %v", key, round, deleted, err)
		}
		all = append(all, writeRecord{key, deleted.Revision, true})
	}
	return all, nil
}

// TestEachTransactionHasUniqueRevision checks that the response header, the key and the event of a
// transaction have the same revision, and that no other transaction has it.
func TestEachTransactionHasUniqueRevision(t *testing.T) {
	client := connectAndClear(t)
	before, err := client.Client.Get(t.Context(), "/registry")
	suite.Must(t, err)
	const writers, rounds = 12, 6
	watch := client.Watch(t.Context(), "/registry/", clientv3.WithPrefix(), clientv3.WithRev(before.Header.Revision+1))
	byRevision, mutex := map[int64]writeRecord{}, sync.Mutex{}
	var group sync.WaitGroup
	for writer := range writers {
		ownClient := connect(t)
		group.Go(func() {
			all, err := cycleKey(t.Context(), ownClient, fmt.Sprintf("/registry/%d", writer), rounds)
			if err != nil {
				t.Error(err)
			}
			mutex.Lock()
			defer mutex.Unlock()
			for _, record := range all {
				if other, ok := byRevision[record.revision]; ok {
					t.Errorf("%v and %v have the same revision", record, other)
				}
				byRevision[record.revision] = record
			}
		})
	}
	group.Wait()
	suite.Equal(t, "writes", len(byRevision), writers*rounds*4)
	for expected := before.Header.Revision + 1; len(byRevision) > 0; {
		response := suite.Next(t, "events", watch)
		suite.Must(t, response.Err())
		for _, event := range response.Events {
			want := byRevision[event.Kv.ModRevision]
			delete(byRevision, event.Kv.ModRevision)
			suite.Equal(t, "event", writeRecord{string(event.Kv.Key), event.Kv.ModRevision, event.Type == clientv3.EventTypeDelete}, want)
			suite.Equal(t, "revision", event.Kv.ModRevision, expected)
			expected++
		}
	}
}

func TestNonWritingRequestsKeepRevision(t *testing.T) {
	client := connectAndClear(t)
	first := create(t, client, "/registry/a", "1")
	now := update(t, client, "/registry/a", "2", first)
	for name, send := range map[string]func() error{
		"get":     func() error { _, err := client.Client.Get(t.Context(), "/registry/a"); return err },
		"list":    func() error { _, err := client.List(t.Context(), "/registry/", kubernetes.ListOptions{}); return err },
		"grant":   func() error { _, err := client.Grant(t.Context(), 3660); return err },
		"compact": func() error { _, err := client.Compact(t.Context(), first); return err },
		"failed txn": func() error {
			_, err := client.OptimisticPut(t.Context(), "/registry/a", nil, first, kubernetes.PutOptions{GetOnFailure: true})
			return err
		},
		"delete of a missing key": func() error { _, err := client.Delete(t.Context(), "/registry/none"); return err },
	} {
		suite.Must(t, send())
		for _, memberClient := range connectEach(t) {
			response, err := memberClient.Client.Get(t.Context(), "/registry/pods")
			suite.Must(t, err)
			suite.Equal(t, "revision after "+name, response.Header.Revision, now)
		}
	}
}

// TestRevisionsOutOfRange checks the codes and messages for a compacted and a future revision.
func TestRevisionsOutOfRange(t *testing.T) {
	client := connectAndClear(t)
	first := create(t, client, "/registry/a", "1")
	second := update(t, client, "/registry/a", "2", first)
	third := update(t, client, "/registry/a", "3", second)
	_, err := client.Compact(t.Context(), second)
	suite.Must(t, err)
	for _, memberClient := range connectEach(t) {
		read := func(revision int64) (*pb.RangeResponse, error) {
			request := &pb.RangeRequest{Key: []byte("/registry/a"), Revision: revision}
			return pb.NewKVClient(memberClient.ActiveConnection()).Range(t.Context(), request)
		}
		_, err := read(first)
		suite.Equal(t, "code for a compacted revision", status.Code(err), codes.OutOfRange)
		suite.Equal(t, "message", status.Convert(err).Message(), "etcdserver: mvcc: required revision has been compacted")
		_, err = read(third + 100)
		suite.Equal(t, "code for a future revision", status.Code(err), codes.OutOfRange)
		suite.Equal(t, "message", status.Convert(err).Message(), "etcdserver: mvcc: required revision is a future revision")
		kept, err := read(second)
		suite.Must(t, err)
		suite.Equal(t, "value at the compacted revision", string(kept.Kvs[0].Value), "2")
	}
}

// TestEveryMemberReadsTheLastWrite checks that each member returns a write that any member has acknowledged.
func TestEveryMemberReadsTheLastWrite(t *testing.T) {
	connectAndClear(t)
	clients := connectEach(t)
	revision := create(t, clients[0], "/registry/a", "start")
	for round := range 30 {
		for i, writer := range clients {
			value := fmt.Sprint(round, i)
			revision = update(t, writer, "/registry/a", value, revision)
			for _, reader := range clients {
				got, err := reader.Kubernetes.Get(t.Context(), "/registry/a", kubernetes.GetOptions{})
				suite.Must(t, err)
				suite.Equal(t, "value", string(got.KV.Value), value)
				suite.Equal(t, "revision", got.KV.ModRevision, revision)
			}
		}
	}
}
