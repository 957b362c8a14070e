// Leases: granted, kept alive, revoked, expired.

package clients

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kvd/tests/suite"
)

func (f *fixture) expectNoLease(t *testing.T, lease clientv3.LeaseID) {
	t.Helper()
	response, err := f.TimeToLive(f.ctx, lease)
	suite.Must(t, err)
	suite.Equal(t, "time to live of a missing lease", response.TTL, -1)
}

func TestLeaseTimeToLive(t *testing.T) {
	f := newFixture(t)
	lease := suite.Grant(t, f, 600)
	f.put(t, "a", "1", clientv3.WithLease(lease))
	f.put(t, "b", "1", clientv3.WithLease(lease))
	without, err := f.TimeToLive(f.ctx, lease)
	suite.Must(t, err)
	suite.Equal(t, "granted", without.GrantedTTL, 600)
	suite.Equal(t, "keys without WithAttachedKeys", len(without.Keys), 0)
	if without.TTL < 500 || without.TTL > 600 {
		t.Fatalf("remaining TTL is %d s, want 500 to 600", without.TTL)
	}
	with, err := f.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
	suite.Must(t, err)
	suite.Equal(t, "keys", len(with.Keys), 2)
	// A put without a lease, or with another lease, detaches the key.
	f.put(t, "a", "2")
	f.put(t, "b", "2", clientv3.WithLease(suite.Grant(t, f, 500)))
	with, err = f.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
	suite.Must(t, err)
	suite.Equal(t, "keys still attached", len(with.Keys), 0)
	f.expectNoLease(t, 1)
}

func TestLeaseList(t *testing.T) {
	f := newFixture(t)
	wanted := map[clientv3.LeaseID]bool{}
	for range 10 {
		wanted[suite.Grant(t, f, 600)] = true
	}
	// A member lists the leases from its local state, which may lag behind the leader's.
	suite.Eventually(t, func() error {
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
	lease := suite.Grant(t, f, 600)
	w := f.watch(t, "", clientv3.WithPrefix(), clientv3.WithPrevKV())
	f.put(t, "a", "1", clientv3.WithLease(lease))
	f.put(t, "b", "2", clientv3.WithLease(lease))
	f.put(t, "c", "3")
	w.expect(t, "PUT a=1", "PUT b=2", "PUT c=3")
	revoked, err := f.Revoke(f.ctx, lease)
	suite.Must(t, err)
	response := suite.Next(t, "the deletes", w.channel)
	suite.Equal(t, "deletes", len(response.Events), 2)
	for _, event := range response.Events {
		suite.Equal(t, "type", event.Type, clientv3.EventTypeDelete)
		suite.Equal(t, "revision", event.Kv.ModRevision, revoked.Header.Revision)
		suite.Equal(t, "previous lease", event.PrevKv.Lease, int64(lease))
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
	const keys = 50
	lease := suite.WithShortLease(t, f, 2, func(lease *suite.ShortLease) error {
		var puts []clientv3.Op
		for i := range keys {
			puts = append(puts, clientv3.OpPut(f.key(fmt.Sprintf("%02d", i)), fmt.Sprint(i), clientv3.WithLease(lease.ID)))
		}
		_, err := f.Txn(f.ctx).Then(puts...).Commit()
		return err
	})
	for range keys {
		suite.Equal(t, "type", w.next(t).Type, clientv3.EventTypePut)
	}
	// A watch that lags receives the deletes in the same response as the puts.
	deletes := w.events
	if len(deletes) == 0 {
		deletes = suite.Next(t, "the deletes", w.channel).Events
	}
	if elapsed := time.Since(lease.RenewedAt); elapsed < 2*time.Second {
		t.Fatalf("a lease of 2 s has expired after %v", elapsed)
	}
	suite.Equal(t, "deletes in one revision", len(deletes), keys)
	for i, event := range deletes {
		suite.Equal(t, "type", event.Type, clientv3.EventTypeDelete)
		suite.Equal(t, "previous value", string(event.PrevKv.Value), fmt.Sprint(i))
		suite.Equal(t, "revision", event.Kv.ModRevision, deletes[0].Kv.ModRevision)
	}
	f.expectNoLease(t, lease.ID)
}

func TestLeaseKeepAliveOnce(t *testing.T) {
	f := newFixture(t)
	suite.WithShortLease(t, f, 4, func(lease *suite.ShortLease) error {
		if _, err := f.Put(f.ctx, f.key("a"), "1", clientv3.WithLease(lease.ID)); err != nil {
			return err
		}
		// The loop runs longer than the TTL, so the lease would expire without the keepalives.
		for since := time.Now(); lease.RenewedAt.Sub(since) < 6*time.Second; time.Sleep(500 * time.Millisecond) {
			requestedAt := time.Now()
			response, err := f.KeepAliveOnce(f.ctx, lease.ID)
			if err != nil {
				return err
			}
			suite.Equal(t, "TTL after the keepalive", response.TTL, 4)
			lease.RenewedAt = requestedAt
		}
		response := f.get(t, "a")
		if response.Count == 0 {
			return rpctypes.ErrLeaseNotFound
		}
		suite.Equal(t, "keys", f.format(response), "a=1")
		return nil
	})
}

// nextKeepAlive receives a keepalive response. The client closes the channel when the lease has expired.
func nextKeepAlive(t *testing.T, keepAlives <-chan *clientv3.LeaseKeepAliveResponse) (*clientv3.LeaseKeepAliveResponse, error) {
	t.Helper()
	select {
	case response, ok := <-keepAlives:
		if !ok {
			return nil, rpctypes.ErrLeaseNotFound
		}
		return response, nil
	case <-time.After(suite.WaitTimeout):
		return nil, fmt.Errorf("no keepalive response within %v", suite.WaitTimeout)
	}
}

func TestLeaseKeepAlive(t *testing.T) {
	f := newFixture(t)
	var putRevision int64
	suite.WithShortLease(t, f, 4, func(lease *suite.ShortLease) error {
		put, err := f.Put(f.ctx, f.key("a"), "1", clientv3.WithLease(lease.ID))
		if err != nil {
			return err
		}
		putRevision = put.Header.Revision
		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		since := time.Now()
		keepAlives, err := f.KeepAlive(ctx, lease.ID)
		suite.Must(t, err)
		for previous := since; previous.Sub(since) < 6*time.Second; previous = time.Now() {
			response, err := nextKeepAlive(t, keepAlives)
			if err != nil {
				return err
			}
			suite.Equal(t, "lease", response.ID, lease.ID)
			suite.Equal(t, "TTL after the keepalive", response.TTL, 4)
			// The client sends each keepalive a third of the TTL after the previous response.
			lease.RenewedAt = previous
		}
		cancel()
		waitClosed(t, "the keepalive that was canceled", keepAlives)
		return nil
	})
	f.watch(t, "a", clientv3.WithRev(putRevision)).expect(t, "PUT a=1", "DELETE a")
}

func TestLeaseKeepAliveEndsWithTheLease(t *testing.T) {
	f := newFixture(t)
	suite.WithShortLease(t, f, 3, func(lease *suite.ShortLease) error {
		keepAlives, err := f.KeepAlive(f.ctx, lease.ID)
		suite.Must(t, err)
		if _, err := nextKeepAlive(t, keepAlives); err != nil {
			return err
		}
		if _, err := f.Revoke(f.ctx, lease.ID); err != nil {
			return err
		}
		waitClosed(t, "the keepalive", keepAlives)
		return nil
	})
}

func TestLeaseGrantRefused(t *testing.T) {
	f := newFixture(t)
	_, err := f.Grant(f.ctx, 9_000_000_001)
	expectError(t, err, rpctypes.ErrLeaseTTLTooLarge)
}

func TestLeaseIsTheSameOnEveryMember(t *testing.T) {
	f := newFixture(t)
	lease := suite.Grant(t, f, 600)
	f.put(t, "a", "1", clientv3.WithLease(lease))
	for _, endpoint := range suite.Endpoints() {
		client := connectTo(t, endpoint)
		suite.Eventually(t, func() error {
			response, err := client.TimeToLive(f.ctx, lease, clientv3.WithAttachedKeys())
			if err == nil && (response.GrantedTTL != 600 || len(response.Keys) != 1) {
				err = fmt.Errorf("%s returned %v", endpoint, response)
			}
			return err
		})
		_, err := client.KeepAliveOnce(f.ctx, lease)
		suite.Must(t, err)
	}
}
