// Leases: granted, kept alive, revoked, expired.

package clients

import (
	"context"
	"errors"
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

// shortLeaseAttemptsMax limits the attempts of withShortLease.
const shortLeaseAttemptsMax = 3

// shortLease is a lease whose TTL is so short that it may expire while the machine stalls.
type shortLease struct {
	id clientv3.LeaseID
	// renewedAt is not later than the request of the grant or of the last successful keepalive. The lease must
	// live for its TTL from then on.
	renewedAt time.Time
}

// withShortLease grants a lease and calls use, which returns ErrLeaseNotFound if the lease has expired. An
// expiry before the TTL fails the test. After the TTL it is correct, and use is called with a new lease.
func (f *fixture) withShortLease(t *testing.T, seconds int64, use func(*shortLease) error) *shortLease {
	t.Helper()
	for attempt := 1; ; attempt++ {
		lease := &shortLease{renewedAt: time.Now()}
		lease.id = f.grant(t, seconds)
		err := use(lease)
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			must(t, err)
			return lease
		}
		elapsed := time.Since(lease.renewedAt)
		message := fmt.Sprintf("attempt %d: a lease of %d s has expired within %v", attempt, seconds, elapsed)
		if elapsed < time.Duration(seconds)*time.Second || attempt == shortLeaseAttemptsMax {
			t.Fatal(message)
		}
		t.Log(message)
	}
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
	const keys = 50
	lease := f.withShortLease(t, 2, func(lease *shortLease) error {
		var puts []clientv3.Op
		for i := range keys {
			puts = append(puts, clientv3.OpPut(f.key(fmt.Sprintf("%02d", i)), fmt.Sprint(i), clientv3.WithLease(lease.id)))
		}
		_, err := f.Txn(f.ctx).Then(puts...).Commit()
		return err
	})
	for range keys {
		equal(t, "type", w.next(t).Type, clientv3.EventTypePut)
	}
	// A watch that lags receives the deletes in the same response as the puts.
	deletes := w.events
	if len(deletes) == 0 {
		deletes = next(t, "the deletes", w.channel).Events
	}
	if elapsed := time.Since(lease.renewedAt); elapsed < 2*time.Second {
		t.Fatalf("a lease of 2 s has expired after %v", elapsed)
	}
	equal(t, "deletes in one revision", len(deletes), keys)
	for i, event := range deletes {
		equal(t, "type", event.Type, clientv3.EventTypeDelete)
		equal(t, "previous value", string(event.PrevKv.Value), fmt.Sprint(i))
		equal(t, "revision", event.Kv.ModRevision, deletes[0].Kv.ModRevision)
	}
	f.expectNoLease(t, lease.id)
}

func TestLeaseKeepAliveOnce(t *testing.T) {
	f := newFixture(t)
	f.withShortLease(t, 4, func(lease *shortLease) error {
		if _, err := f.Put(f.ctx, f.key("a"), "1", clientv3.WithLease(lease.id)); err != nil {
			return err
		}
		// The loop runs longer than the TTL, so the lease would expire without the keepalives.
		for since := time.Now(); lease.renewedAt.Sub(since) < 6*time.Second; time.Sleep(500 * time.Millisecond) {
			requestedAt := time.Now()
			response, err := f.KeepAliveOnce(f.ctx, lease.id)
			if err != nil {
				return err
			}
			equal(t, "TTL after the keepalive", response.TTL, 4)
			lease.renewedAt = requestedAt
		}
		response := f.get(t, "a")
		if response.Count == 0 {
			return rpctypes.ErrLeaseNotFound
		}
		equal(t, "keys", f.format(response), "a=1")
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
	case <-time.After(waitTimeout):
		return nil, fmt.Errorf("no keepalive response within %v", waitTimeout)
	}
}

func TestLeaseKeepAlive(t *testing.T) {
	f := newFixture(t)
	var putRevision int64
	f.withShortLease(t, 4, func(lease *shortLease) error {
		put, err := f.Put(f.ctx, f.key("a"), "1", clientv3.WithLease(lease.id))
		if err != nil {
			return err
		}
		putRevision = put.Header.Revision
		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		since := time.Now()
		keepAlives, err := f.KeepAlive(ctx, lease.id)
		must(t, err)
		for previous := since; previous.Sub(since) < 6*time.Second; previous = time.Now() {
			response, err := nextKeepAlive(t, keepAlives)
			if err != nil {
				return err
			}
			equal(t, "lease", response.ID, lease.id)
			equal(t, "TTL after the keepalive", response.TTL, 4)
			// The client sends each keepalive a third of the TTL after the previous response.
			lease.renewedAt = previous
		}
		cancel()
		waitClosed(t, "the keepalive that was canceled", keepAlives)
		return nil
	})
	f.watch(t, "a", clientv3.WithRev(putRevision)).expect(t, "PUT a=1", "DELETE a")
}

func TestLeaseKeepAliveEndsWithTheLease(t *testing.T) {
	f := newFixture(t)
	f.withShortLease(t, 3, func(lease *shortLease) error {
		keepAlives, err := f.KeepAlive(f.ctx, lease.id)
		must(t, err)
		if _, err := nextKeepAlive(t, keepAlives); err != nil {
			return err
		}
		if _, err := f.Revoke(f.ctx, lease.id); err != nil {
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
