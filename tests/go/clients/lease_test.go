// Leases: granted, kept alive, revoked, expired.

package clients

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func (f *fixture) grant(t *testing.T, seconds int64) clientv3.LeaseID {
	t.Helper()
	response, err := f.Grant(f.ctx, seconds)
	must(t, err)
	equal(t, "time to live", response.TTL, seconds)
	return response.ID
}

func (f *fixture) expectNoLease(t *testing.T, lease clientv3.LeaseID) {
	t.Helper()
	response, err := f.TimeToLive(f.ctx, lease)
	must(t, err)
	equal(t, "time to live of a missing lease", response.TTL, -1)
}

func TestLeaseTimeToLive(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 600)
	f.put(t, "a", "1", clientv3.WithLease(lease))
	f.put(t, "b", "1", clientv3.WithLease(lease))
	without, err := f.TimeToLive(f.ctx, lease)
	must(t, err)
	equal(t, "granted", without.GrantedTTL, 600)
	equal(t, "keys without WithAttachedKeys", len(without.Keys), 0)
	if without.TTL < 500 || without.TTL > 600 {
		t.Fatalf("remaining TTL is %d s, want 500 to 600", without.TTL)
	}
	with, err := f.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
	must(t, err)
	equal(t, "keys", len(with.Keys), 2)
	// A put without a lease, or with another lease, detaches the key.
	f.put(t, "a", "2")
	f.put(t, "b", "2", clientv3.WithLease(f.grant(t, 500)))
	with, err = f.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
	must(t, err)
	equal(t, "keys still attached", len(with.Keys), 0)
	f.expectNoLease(t, 1)
}

func TestLeaseList(t *testing.T) {
	f := newFixture(t)
	wanted := map[clientv3.LeaseID]bool{}
	for range 10 {
		wanted[f.grant(t, 600)] = true
	}
	// A member lists the leases from its local state, which may lag behind the leader's.
	eventually(t, func() error {
		response, err := f.Leases(f.ctx)
		if err != nil {
			return err
		}
		found := 0
		for _, status := range response.Leases {
			if wanted[status.ID] {
				found++
			}
		}
		if found != len(wanted) {
			return fmt.Errorf("%d of %d leases are listed", found, len(wanted))
		}
		return nil
	})
}

func TestLeaseRevoke(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 600)
	w := f.watch(t, "", clientv3.WithPrefix(), clientv3.WithPrevKV())
	f.put(t, "a", "1", clientv3.WithLease(lease))
	f.put(t, "b", "2", clientv3.WithLease(lease))
	f.put(t, "c", "3")
	w.expect(t, "PUT a=1", "PUT b=2", "PUT c=3")
	revoked, err := f.Revoke(f.ctx, lease)
	must(t, err)
	response := next(t, "the deletes", w.channel)
	equal(t, "deletes", len(response.Events), 2)
	for _, event := range response.Events {
		equal(t, "type", event.Type, clientv3.EventTypeDelete)
		equal(t, "revision", event.Kv.ModRevision, revoked.Header.Revision)
		equal(t, "previous lease", event.PrevKv.Lease, int64(lease))
	}
	f.expect(t, "c=3", "", clientv3.WithPrefix())
	f.expectNoLease(t, lease)
	_, err = f.Revoke(f.ctx, lease)
	expectError(t, err, rpctypes.ErrLeaseNotFound)
	_, err = f.KeepAliveOnce(f.ctx, lease)
	expectError(t, err, rpctypes.ErrLeaseNotFound)
}

func TestLeaseExpires(t *testing.T) {
	f := newFixture(t)
	w := f.watch(t, "", clientv3.WithPrefix(), clientv3.WithPrevKV())
	granted := time.Now()
	lease := f.grant(t, 2)
	const keys = 50
	var puts []clientv3.Op
	for i := range keys {
		puts = append(puts, clientv3.OpPut(f.key(fmt.Sprintf("%02d", i)), fmt.Sprint(i), clientv3.WithLease(lease)))
	}
	_, err := f.Txn(f.ctx).Then(puts...).Commit()
	must(t, err)
	equal(t, "puts", len(next(t, "the puts", w.channel).Events), keys)
	response := next(t, "the deletes", w.channel)
	if elapsed := time.Since(granted); elapsed < 2*time.Second {
		t.Fatalf("a lease of 2 s has expired after %v", elapsed)
	}
	equal(t, "deletes in one revision", len(response.Events), keys)
	for i, event := range response.Events {
		equal(t, "type", event.Type, clientv3.EventTypeDelete)
		equal(t, "previous value", string(event.PrevKv.Value), fmt.Sprint(i))
		equal(t, "revision", event.Kv.ModRevision, response.Events[0].Kv.ModRevision)
	}
	f.expectNoLease(t, lease)
}

func TestLeaseKeepAliveOnce(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 4)
	f.put(t, "a", "1", clientv3.WithLease(lease))
	// The loop runs longer than the TTL, so the lease would expire without the keepalives.
	for since := time.Now(); time.Since(since) < 6*time.Second; time.Sleep(500 * time.Millisecond) {
		response, err := f.KeepAliveOnce(f.ctx, lease)
		must(t, err)
		equal(t, "TTL after the keepalive", response.TTL, 4)
	}
	f.expect(t, "a=1", "a")
}

func TestLeaseKeepAlive(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 3)
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	keepAlives, err := f.KeepAlive(ctx, lease)
	must(t, err)
	w := f.watch(t, "a")
	f.put(t, "a", "1", clientv3.WithLease(lease))
	w.expect(t, "PUT a=1")
	for since := time.Now(); time.Since(since) < 5*time.Second; {
		response := next(t, "a keepalive response", keepAlives)
		equal(t, "lease", response.ID, lease)
		equal(t, "TTL after the keepalive", response.TTL, 3)
	}
	cancel()
	waitClosed(t, "the keepalive that was canceled", keepAlives)
	w.expect(t, "DELETE a")
}

func TestLeaseKeepAliveEndsWithTheLease(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 3)
	keepAlives, err := f.KeepAlive(f.ctx, lease)
	must(t, err)
	next(t, "a keepalive response", keepAlives)
	_, err = f.Revoke(f.ctx, lease)
	must(t, err)
	waitClosed(t, "the keepalive", keepAlives)
}

func TestLeaseGrantRefused(t *testing.T) {
	f := newFixture(t)
	_, err := f.Grant(f.ctx, 9_000_000_001)
	expectError(t, err, rpctypes.ErrLeaseTTLTooLarge)
}

func TestLeaseIsTheSameOnEveryMember(t *testing.T) {
	f := newFixture(t)
	lease := f.grant(t, 600)
	f.put(t, "a", "1", clientv3.WithLease(lease))
	for _, endpoint := range endpoints() {
		client := connectTo(t, endpoint)
		eventually(t, func() error {
			response, err := client.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
			if err == nil && (response.GrantedTTL != 600 || len(response.Keys) != 1) {
				err = fmt.Errorf("%s returned %v", endpoint, response)
			}
			return err
		})
		_, err := client.KeepAliveOnce(f.ctx, lease)
		must(t, err)
	}
}
