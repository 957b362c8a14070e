// Leases, as the API server uses them for Event objects and for its masterleases keys.

package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"kvd/tests/suite"
)

func putWithLease(t *testing.T, client *kubernetes.Client, key string, revision int64, lease clientv3.LeaseID) int64 {
	t.Helper()
	options := kubernetes.PutOptions{GetOnFailure: true, LeaseID: lease}
	response, err := client.OptimisticPut(t.Context(), key, []byte("v"), revision, options)
	suite.Must(t, err)
	suite.Equal(t, "put "+key, response.Succeeded, true)
	return response.Revision
}

// createEvent creates an Event key and retries after errors. It also succeeds if an earlier attempt with an
// unknown outcome has created the key.
func createEvent(ctx context.Context, client *kubernetes.Client, key string, lease clientv3.LeaseID) error {
	options := kubernetes.PutOptions{LeaseID: lease, GetOnFailure: true}
	for attempt := 0; ; attempt++ {
		created, err := client.OptimisticPut(ctx, key, []byte("event"), 0, options)
		switch {
		case err != nil && attempt < 20:
			continue
		case err == nil && !created.Succeeded && attempt == 0:
			return errors.New("the key already exists")
		default:
			return err
		}
	}
}

// renewDuring renews a lease every second until work has returned.
func renewDuring(ctx context.Context, client *kubernetes.Client, lease *suite.ShortLease, work func() error) error {
	done := make(chan error, 1)
	go func() { done <- work() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(time.Second):
			requestedAt := time.Now()
			if _, err := client.KeepAliveOnce(ctx, lease.ID); err != nil {
				<-done
				return err
			}
			lease.RenewedAt = requestedAt
		}
	}
}

// createEvents creates Event keys with concurrent writers.
func createEvents(ctx context.Context, client *kubernetes.Client, prefix string, keys int, lease clientv3.LeaseID) error {
	const writers = 8
	done := make(chan error, writers)
	for writer := range writers {
		go func() {
			var err error
			for i := writer; i < keys && err == nil; i += writers {
				err = createEvent(ctx, client, fmt.Sprintf("%s%04d", prefix, i), lease)
			}
			done <- err
		}()
	}
	var first error
	for range writers {
		first = cmp.Or(first, <-done)
	}
	return first
}

// TestEventsExpire checks a lease that is renewed only while its 1,000 keys are created. It expires, not
// before its TTL, and the keys are deleted. Each delete event has the previous value.
func TestEventsExpire(t *testing.T) {
	client := connectAndClear(t)
	const prefix, keys, seconds = "/registry/events/", 1000, 8
	var watch clientv3.WatchChan
	lease := suite.WithShortLease(t, client, seconds, func(lease *suite.ShortLease) error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*suite.WaitTimeout)
		defer cancel()
		before, err := client.Client.Get(ctx, prefix)
		suite.Must(t, err)
		start := clientv3.WithRev(before.Header.Revision + 1)
		watch = client.Watch(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), start)
		return renewDuring(ctx, client, lease, func() error { return createEvents(ctx, client, prefix, keys, lease.ID) })
	})
	existing := map[string]bool{}
	for deleted := 0; deleted < keys; {
		response := suite.Next(t, "events", watch)
		suite.Must(t, response.Err())
		for _, event := range response.Events {
			key := string(event.Kv.Key)
			if event.Type == mvccpb.PUT {
				existing[key] = true
				continue
			}
			if elapsed := time.Since(lease.RenewedAt); elapsed < seconds*time.Second {
				t.Fatalf("an Event key expired early, after %v", elapsed)
			}
			suite.Equal(t, key+" existed", existing[key], true)
			suite.Equal(t, "previous value", string(event.PrevKv.Value), "event")
			suite.Equal(t, "previous lease", event.PrevKv.Lease, int64(lease.ID))
			delete(existing, key)
			deleted++
		}
	}
	count, err := client.Count(t.Context(), prefix, kubernetes.CountOptions{})
	suite.Must(t, err)
	suite.Equal(t, "remaining Event keys", count, 0)
}

// TestKeyOutlivesDetachedLease checks that a key put again with a new lease outlives its old lease.
func TestKeyOutlivesDetachedLease(t *testing.T) {
	client := connectAndClear(t)
	const key = "/registry/masterleases/127.0.0.1"
	renewed := suite.Grant(t, client, 600)
	var second int64
	old := suite.WithShortLease(t, client, 2, func(old *suite.ShortLease) error {
		first, err := client.OptimisticPut(t.Context(), key, []byte("v"), 0, kubernetes.PutOptions{LeaseID: old.ID})
		if err != nil {
			return err
		}
		suite.Equal(t, "created", first.Succeeded, true)
		options := kubernetes.PutOptions{GetOnFailure: true, LeaseID: renewed}
		put, err := client.OptimisticPut(t.Context(), key, []byte("v"), first.Revision, options)
		suite.Must(t, err)
		if !put.Succeeded && put.KV == nil {
			return rpctypes.ErrLeaseNotFound
		}
		suite.Equal(t, "updated", put.Succeeded, true)
		second = put.Revision
		return nil
	})
	suite.Eventually(t, func() error {
		ttl, err := client.TimeToLive(t.Context(), old.ID)
		if err == nil && ttl.TTL != -1 {
			err = fmt.Errorf("the old lease has %d s left", ttl.TTL)
		}
		return err
	})
	got, err := client.Kubernetes.Get(t.Context(), key, kubernetes.GetOptions{})
	suite.Must(t, err)
	suite.Equal(t, "revision of the key", got.KV.ModRevision, second)
	suite.Equal(t, "revision of the store", got.Revision, second)
	suite.Equal(t, "lease", got.KV.Lease, int64(renewed))
}

// TestLeaseZeroDetaches checks that a put without a lease detaches the key, and that a put with an unknown
// lease rolls back its transaction.
func TestLeaseZeroDetaches(t *testing.T) {
	client := connectAndClear(t)
	lease := suite.Grant(t, client, 600)
	first := putWithLease(t, client, "/registry/a", 0, lease)
	second := putWithLease(t, client, "/registry/a", first, 0)
	_, err := client.Revoke(t.Context(), lease)
	suite.Must(t, err)
	got, err := client.Kubernetes.Get(t.Context(), "/registry/a", kubernetes.GetOptions{})
	suite.Must(t, err)
	suite.Equal(t, "revision", got.KV.ModRevision, second)
	suite.Equal(t, "lease", got.KV.Lease, 0)

	put := func(key string, lease int64) *pb.RequestOp {
		request := &pb.PutRequest{Key: []byte(key), Value: []byte("x"), Lease: lease}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
	}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{put("/registry/a", 0), put("/registry/b", int64(lease))}}
	_, err = pb.NewKVClient(client.ActiveConnection()).Txn(t.Context(), txn)
	suite.Equal(t, "code", status.Code(err), codes.NotFound)
	suite.Equal(t, "message", status.Convert(err).Message(), "etcdserver: requested lease not found")
	after, err := client.List(t.Context(), "/registry/", kubernetes.ListOptions{})
	suite.Must(t, err)
	suite.Equal(t, "keys", after.Count, 1)
	suite.Equal(t, "value", string(after.Kvs[0].Value), "v")
	suite.Equal(t, "revision of the store", after.Revision, second)
}
