// The packages that wrap clientv3: namespace, mirror, ordering, leasing and kubernetes.

package clients

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/clientv3util"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/ordering"

	"kvd/tests/suite"
)

func TestNamespace(t *testing.T) {
	f := newFixture(t)
	namespaced := connect(t)
	namespaced.KV = namespace.NewKV(namespaced.KV, f.prefix)
	namespaced.Watcher = namespace.NewWatcher(namespaced.Watcher, f.prefix)
	namespaced.Lease = namespace.NewLease(namespaced.Lease, f.prefix)

	watched := namespaced.Watch(f.ctx, "a", clientv3.WithCreatedNotify(), clientv3.WithPrevKV())
	suite.Next(t, "the watch", watched)
	lease, err := namespaced.Grant(f.ctx, 600)
	suite.Must(t, err)
	_, err = namespaced.Put(f.ctx, "a", "1", clientv3.WithLease(lease.ID))
	suite.Must(t, err)
	f.expect(t, "a=1", "a")
	suite.Equal(t, "watched key", string(suite.Next(t, "the put", watched).Events[0].Kv.Key), "a")
	keys, err := namespaced.TimeToLive(f.ctx, lease.ID, clientv3.WithAttachedKeys())
	suite.Must(t, err)
	suite.Equal(t, "attached key", string(keys.Keys[0]), "a")
	all, err := namespaced.Get(f.ctx, "", clientv3.WithFromKey())
	suite.Must(t, err)
	suite.Equal(t, "keys of the namespace", all.Count, 1)
	moved, err := namespaced.Txn(f.ctx).
		If(clientv3util.KeyExists("a"), clientv3util.KeyMissing("b")).
		Then(clientv3.OpDelete("a", clientv3.WithPrevKV()), clientv3.OpPut("b", "2")).
		Commit()
	suite.Must(t, err)
	suite.Equal(t, "moved", moved.Succeeded, true)
	suite.Equal(t, "deleted key", string(moved.Responses[0].GetResponseDeleteRange().PrevKvs[0].Key), "a")
	deletion := suite.Next(t, "the delete", watched).Events[0]
	suite.Equal(t, "previous key", string(deletion.PrevKv.Key), "a")
	f.expect(t, "b=2", "", clientv3.WithPrefix())
}

func TestMirror(t *testing.T) {
	f := newFixture(t)
	const keys = 2500
	for from := 0; from < keys; from += 100 {
		var puts []clientv3.Op
		for i := from; i < from+100; i++ {
			puts = append(puts, clientv3.OpPut(f.key(fmt.Sprintf("%05d", i)), fmt.Sprint(i)))
		}
		_, err := f.Txn(f.ctx).Then(puts...).Commit()
		suite.Must(t, err)
	}
	syncer := mirror.NewSyncer(f.Client, f.prefix, 0)
	base, errs := syncer.SyncBase(f.ctx)
	copied := map[string]string{}
	for response := range base {
		for _, pair := range response.Kvs {
			copied[string(pair.Key)] = string(pair.Value)
		}
	}
	suite.Must(t, <-errs)
	suite.Equal(t, "keys", len(copied), keys)
	updates := syncer.SyncUpdates(f.ctx)
	f.put(t, "00000", "changed")
	_, err := f.Delete(f.ctx, f.key("00001"))
	suite.Must(t, err)
	f.put(t, "end", "end")
	for copied[f.key("end")] == "" {
		response := suite.Next(t, "updates", updates)
		suite.Must(t, response.Err())
		for _, event := range response.Events {
			if event.Type == mvccpb.DELETE {
				delete(copied, string(event.Kv.Key))
			} else {
				copied[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
	}
	original := f.get(t, "", clientv3.WithPrefix())
	suite.Equal(t, "keys of the mirror", len(copied), int(original.Count))
	for _, pair := range original.Kvs {
		suite.Equal(t, string(pair.Key), copied[string(pair.Key)], string(pair.Value))
	}
}

// TestOrdering checks that serializable reads never return an older revision. The client switches to the next
// endpoint if a member lags.
func TestOrdering(t *testing.T) {
	f := newFixture(t)
	client := connect(t)
	kv := ordering.NewKV(client.KV, ordering.NewOrderViolationSwitchEndpointClosure(client))
	var last int64
	for i := range 50 {
		f.put(t, "a", fmt.Sprint(i))
		response, err := kv.Get(f.ctx, f.key("a"), clientv3.WithSerializable())
		if errors.Is(err, ordering.ErrNoGreaterRev) {
			// The follower is behind an earlier read, and the client has tried the other endpoints.
			continue
		}
		suite.Must(t, err)
		if response.Header.Revision < last {
			t.Fatalf("revision %d after %d", response.Header.Revision, last)
		}
		last = response.Header.Revision
	}
	if last == 0 {
		t.Fatal("no read succeeded")
	}
}

func TestLeasing(t *testing.T) {
	f := newFixture(t)
	cached, closeCached, err := leasing.NewKV(connect(t), f.key("leases/"))
	suite.Must(t, err)
	defer closeCached()
	other, closeOther, err := leasing.NewKV(connect(t), f.key("leases/"))
	suite.Must(t, err)
	defer closeOther()
	f.put(t, "a", "1")
	for i := range 10 {
		response, err := cached.Get(f.ctx, f.key("a"))
		suite.Must(t, err)
		suite.Equal(t, "cached value", string(response.Kvs[0].Value), fmt.Sprint(i+1))
		// The other client must revoke the cache's lease on the key before it writes.
		_, err = other.Put(f.ctx, f.key("a"), fmt.Sprint(i+2))
		suite.Must(t, err)
	}
	_, err = cached.Delete(f.ctx, f.key("a"))
	suite.Must(t, err)
	afterDelete, err := other.Get(f.ctx, f.key("a"))
	suite.Must(t, err)
	suite.Equal(t, "keys", len(afterDelete.Kvs), 0)
}

func TestKubernetesInterface(t *testing.T) {
	f := newFixture(t)
	client, err := kubernetes.New(clientv3.Config{Endpoints: suite.Endpoints(), DialTimeout: dialTimeout})
	suite.Must(t, err)
	defer client.Close()
	key := f.key("a")
	created, err := client.OptimisticPut(f.ctx, key, []byte("1"), 0, kubernetes.PutOptions{})
	suite.Must(t, err)
	suite.Equal(t, "created", created.Succeeded, true)
	again, err := client.OptimisticPut(f.ctx, key, []byte("x"), 0, kubernetes.PutOptions{GetOnFailure: true})
	suite.Must(t, err)
	suite.Equal(t, "created again", again.Succeeded, false)
	suite.Equal(t, "current mod revision", again.KV.ModRevision, created.Revision)
	changed, err := client.OptimisticPut(f.ctx, key, []byte("2"), created.Revision, kubernetes.PutOptions{})
	suite.Must(t, err)
	suite.Equal(t, "changed", changed.Succeeded, true)
	got, err := client.Kubernetes.Get(f.ctx, key, kubernetes.GetOptions{Revision: created.Revision})
	suite.Must(t, err)
	suite.Equal(t, "old value", string(got.KV.Value), "1")
	list, err := client.List(f.ctx, f.prefix, kubernetes.ListOptions{Limit: 1})
	suite.Must(t, err)
	suite.Equal(t, "count", list.Count, 1)
	count, err := client.Count(f.ctx, f.prefix, kubernetes.CountOptions{})
	suite.Must(t, err)
	suite.Equal(t, "counted", count, 1)
	stale, err := client.OptimisticDelete(f.ctx, key, created.Revision, kubernetes.DeleteOptions{GetOnFailure: true})
	suite.Must(t, err)
	suite.Equal(t, "deleted with a stale revision", stale.Succeeded, false)
	suite.Equal(t, "current value", string(stale.KV.Value), "2")
	deleted, err := client.OptimisticDelete(f.ctx, key, changed.Revision, kubernetes.DeleteOptions{})
	suite.Must(t, err)
	suite.Equal(t, "deleted", deleted.Succeeded, true)
	suite.Equal(t, "revision of the delete", deleted.Revision, changed.Revision+1)
}

// TestClientSyncsEndpoints checks that a client with one endpoint discovers the other members.
func TestClientSyncsEndpoints(t *testing.T) {
	f := newFixture(t)
	client := connectTo(t, suite.Endpoints()[0])
	ctx, cancel := context.WithTimeout(f.ctx, 10*time.Second)
	defer cancel()
	suite.Must(t, client.Sync(ctx))
	suite.Equal(t, "endpoints", len(client.Endpoints()), len(suite.Endpoints()))
}
