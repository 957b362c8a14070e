// Each request that an API server sends, and the response fields that it reads.

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/apiserver/pkg/storage/etcd3"

	"kvd/tests/suite"
)

// connectAndClear returns a client after it has deleted all keys.
func connectAndClear(t *testing.T) *kubernetes.Client {
	t.Helper()
	client := connect(t)
	deleteAllKeys(t, client.Client)
	return client
}

// create puts a key that must not exist, and returns the revision.
func create(t *testing.T, client *kubernetes.Client, key, value string) int64 {
	t.Helper()
	response, err := client.Kubernetes.OptimisticPut(t.Context(), key, []byte(value), 0, kubernetes.PutOptions{})
	suite.Must(t, err)
	suite.Equal(t, "created", response.Succeeded, true)
	return response.Revision
}

// update puts a key that must have the given mod revision, and returns the new revision.
func update(t *testing.T, client *kubernetes.Client, key, value string, revision int64) int64 {
	t.Helper()
	options := kubernetes.PutOptions{GetOnFailure: true}
	response, err := client.Kubernetes.OptimisticPut(t.Context(), key, []byte(value), revision, options)
	suite.Must(t, err)
	suite.Equal(t, "updated", response.Succeeded, true)
	return response.Revision
}

func TestRequestGet(t *testing.T) {
	client := connectAndClear(t)
	first := create(t, client, "/registry/pods/ns/a", "1")
	second := update(t, client, "/registry/pods/ns/a", "2", first)
	old, err := client.Kubernetes.Get(t.Context(), "/registry/pods/ns/a", kubernetes.GetOptions{Revision: first})
	suite.Must(t, err)
	suite.Equal(t, "old value", string(old.KV.Value), "1")
	suite.Equal(t, "revision of the store", old.Revision, second)
	for _, absent := range []string{"/registry/pods", "/registry/health"} {
		response, err := client.Client.Get(t.Context(), absent)
		suite.Must(t, err)
		suite.Equal(t, "keys at "+absent, len(response.Kvs), 0)
		suite.Equal(t, "revision of the store", response.Header.Revision, second)
	}
}

// TestRequestList checks that all pages come from one revision and have exact counts, despite a write between
// them.
func TestRequestList(t *testing.T) {
	client := connectAndClear(t)
	const prefix, pods = "/registry/pods/", 25
	for i := range pods {
		create(t, client, fmt.Sprintf("%sns/%02d", prefix, i), "v")
	}
	create(t, client, "/registry/podsother", "v")
	page := kubernetes.ListOptions{Limit: 2}
	var names []string
	for len(names) < pods {
		response, err := client.List(t.Context(), prefix, page)
		suite.Must(t, err)
		suite.Equal(t, "remaining keys", response.Count, int64(pods-len(names)))
		if page.Revision == 0 {
			page.Revision = response.Revision
			create(t, client, prefix+"ns/zz", "late")
		}
		for _, pair := range response.Kvs {
			names = append(names, string(pair.Key))
		}
		page.Continue, page.Limit = names[len(names)-1]+"\x00", 2*page.Limit
	}
	for i, name := range names {
		suite.Equal(t, "name", name, fmt.Sprintf("%sns/%02d", prefix, i))
	}
	count, err := client.Count(t.Context(), prefix, kubernetes.CountOptions{})
	suite.Must(t, err)
	suite.Equal(t, "count", count, pods+1)
	keys, err := client.Client.Get(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	suite.Must(t, err)
	suite.Equal(t, "keys", len(keys.Kvs), pods+1)
	for _, pair := range keys.Kvs {
		suite.Equal(t, "value of "+string(pair.Key), len(pair.Value), 0)
	}
	compacted, err := client.Compact(t.Context(), page.Revision+1)
	suite.Must(t, err)
	suite.Equal(t, "revision after the compaction", compacted.Header.Revision, keys.Header.Revision)
	_, err = client.List(t.Context(), prefix, page)
	if !errors.Is(err, rpctypes.ErrCompacted) {
		t.Fatalf("a list at a compacted revision returned %v, want ErrCompacted", err)
	}
}

// TestRequestOptimisticWrites checks that a write with a stale revision fails and returns the current key.
func TestRequestOptimisticWrites(t *testing.T) {
	client := connectAndClear(t)
	const key = "/registry/pods/ns/a"
	first := create(t, client, key, "1")
	again, err := client.OptimisticPut(t.Context(), key, []byte("x"), 0, kubernetes.PutOptions{})
	suite.Must(t, err)
	suite.Equal(t, "created again", again.Succeeded, false)
	second := update(t, client, key, "2", first)
	stale, err := client.OptimisticPut(t.Context(), key, []byte("x"), first, kubernetes.PutOptions{GetOnFailure: true})
	suite.Must(t, err)
	suite.Equal(t, "updated with a stale revision", stale.Succeeded, false)
	suite.Equal(t, "current value and revision", fmt.Sprint(string(stale.KV.Value), stale.KV.ModRevision), fmt.Sprint("2", second))
	missing, err := client.OptimisticPut(t.Context(), "/registry/none", []byte("x"), first, kubernetes.PutOptions{GetOnFailure: true})
	suite.Must(t, err)
	if missing.Succeeded || missing.KV != nil {
		t.Fatalf("the update of a missing key succeeded or returned a key: %v", missing)
	}
	kept, err := client.OptimisticDelete(t.Context(), key, first, kubernetes.DeleteOptions{GetOnFailure: true})
	suite.Must(t, err)
	suite.Equal(t, "deleted with a stale revision", kept.Succeeded, false)
	suite.Equal(t, "current revision", kept.KV.ModRevision, second)
	deleted, err := client.OptimisticDelete(t.Context(), key, second, kubernetes.DeleteOptions{GetOnFailure: true})
	suite.Must(t, err)
	suite.Equal(t, "deleted", deleted.Succeeded, true)
	suite.Equal(t, "revision of the delete", deleted.Revision, second+1)
}

// TestRequestConcurrentCompaction checks that one of several API servers wins each compare-and-swap on
// compact_rev_key. The version of that key counts the rounds.
func TestRequestConcurrentCompaction(t *testing.T) {
	client := connectAndClear(t)
	revision := create(t, client, "/registry/a", "1")
	const servers, rounds = 5, 4
	for round := range int64(rounds) {
		compactRevisions := make(chan int64, servers)
		var group sync.WaitGroup
		for range servers {
			ownClient := connect(t)
			group.Go(func() {
				keyVersion, _, compacted, err := etcd3.Compact(t.Context(), ownClient.Client, round, revision)
				if err != nil || keyVersion != round+1 {
					t.Errorf("after round %d, compact_rev_key has version %d: %v", round+1, keyVersion, err)
				}
				compactRevisions <- compacted
			})
		}
		group.Wait()
		close(compactRevisions)
		for compacted := range compactRevisions {
			suite.Equal(t, "compacted", compacted, revision)
		}
		compactKey, err := client.Client.Get(t.Context(), "compact_rev_key")
		suite.Must(t, err)
		suite.Equal(t, "version of compact_rev_key", compactKey.Kvs[0].Version, round+1)
		revision = compactKey.Header.Revision
	}
}

// TestRequestLeaseAndStatus checks that a lease has an ID and the requested TTL, and that each endpoint
// reports a strict semantic version.
func TestRequestLeaseAndStatus(t *testing.T) {
	client := connectAndClear(t)
	lease, err := client.Grant(t.Context(), 3660)
	suite.Must(t, err)
	suite.Equal(t, "time to live", lease.TTL, 3660)
	if lease.ID <= 0 {
		t.Fatalf("the lease has ID %d, want a positive ID", lease.ID)
	}
	for _, endpoint := range suite.Endpoints() {
		response, err := client.Status(t.Context(), endpoint)
		suite.Must(t, err)
		parsed, err := version.ParseSemantic(response.Version)
		suite.Must(t, err)
		if parsed.LessThan(version.MustParseSemantic("3.5.24")) || response.DbSize <= 0 {
			t.Fatalf("%s reports version %s and database size %d", endpoint, response.Version, response.DbSize)
		}
	}
}

// TestRequestRangeStream checks that the messages hold the whole range at one revision. A server without this
// RPC returns Unimplemented (code 12).
func TestRequestRangeStream(t *testing.T) {
	client := connectAndClear(t)
	const prefix, keys = "/registry/pods/", 137
	var last int64
	for i := range keys {
		last = create(t, client, fmt.Sprintf("%s%03d", prefix, i), strings.Repeat("x", i*10))
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := pb.NewKVClient(client.ActiveConnection()).RangeStream(ctx, &pb.RangeRequest{
		Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix)),
	})
	suite.Must(t, err)
	seen := 0
	for {
		message, err := stream.Recv()
		if status.Code(err) == codes.Unimplemented && seen == 0 {
			// etcd 3.6. The API server then reads pages, as TestRequestList does.
			return
		}
		suite.Must(t, err)
		response := message.GetRangeResponse()
		for _, pair := range response.GetKvs() {
			suite.Equal(t, "key", string(pair.Key), fmt.Sprintf("%s%03d", prefix, seen))
			if seen == 0 {
				create(t, client, prefix+"0000", "written meanwhile")
			}
			seen++
		}
		if response.GetHeader() != nil {
			suite.Equal(t, "keys", seen, keys)
			suite.Equal(t, "count", response.Count, keys)
			suite.Equal(t, "revision", response.Header.Revision, last)
			return
		}
	}
}

// TestRequestTooLarge checks the code and the message that the API server maps to HTTP 413.
func TestRequestTooLarge(t *testing.T) {
	client := connectAndClear(t)
	put := func(bytes int) error {
		_, err := pb.NewKVClient(client.ActiveConnection()).Put(t.Context(), &pb.PutRequest{
			Key: []byte("/registry/large"), Value: make([]byte, bytes),
		})
		return err
	}
	suite.Must(t, put(1400<<10))
	rejected := status.Convert(put(1600 << 10))
	suite.Equal(t, "code", rejected.Code(), codes.InvalidArgument)
	suite.Equal(t, "message", rejected.Message(), "etcdserver: request is too large")
}
