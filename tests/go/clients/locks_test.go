// Sessions, mutexes and elections of clientv3's concurrency package.

package clients

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func (f *fixture) session(t *testing.T, options ...concurrency.SessionOption) *concurrency.Session {
	t.Helper()
	session, err := concurrency.NewSession(f.Client, options...)
	must(t, err)
	return session
}

func TestSession(t *testing.T) {
	f := newFixture(t)
	session := f.session(t)
	f.put(t, "a", "1", clientv3.WithLease(session.Lease()))
	must(t, session.Close())
	waitClosed(t, "the session", session.Done())
	f.expect(t, "", "a")

	// A session notices a revocation at its next keepalive, so a third of the TTL must be below waitTimeout.
	orphan := f.session(t, concurrency.WithTTL(45))
	orphan.Orphan()
	waitClosed(t, "the orphan", orphan.Done())
	adopted := f.session(t, concurrency.WithLease(orphan.Lease()))
	equal(t, "lease", adopted.Lease(), orphan.Lease())
	_, err := f.Revoke(f.ctx, adopted.Lease())
	must(t, err)
	waitClosed(t, "the session with the revoked lease", adopted.Done())
}

func TestMutex(t *testing.T) {
	f := newFixture(t)
	first, second := f.session(t), f.session(t)
	one, two := concurrency.NewMutex(first, f.prefix), concurrency.NewMutex(second, f.prefix)
	must(t, one.Lock(f.ctx))
	equal(t, "owner", f.evaluate(t, one.IsOwner()), true)
	expectError(t, two.TryLock(f.ctx), concurrency.ErrLocked)
	locked := make(chan error, 1)
	go func() { locked <- two.Lock(f.ctx) }()
	eventually(t, func() error {
		if waiting := f.get(t, "", clientv3.WithPrefix(), clientv3.WithCountOnly()).Count; waiting != 2 {
			return fmt.Errorf("the mutex has %d keys, want 2", waiting)
		}
		return nil
	})
	select {
	case err := <-locked:
		t.Fatalf("the second Lock returned while the mutex was held: %v", err)
	default:
	}
	must(t, one.Unlock(f.ctx))
	must(t, next(t, "the second owner", locked))
	equal(t, "owner", f.evaluate(t, two.IsOwner()), true)
	// Closing the owner's session releases the mutex.
	must(t, second.Close())
	must(t, one.TryLock(f.ctx))
	must(t, one.Unlock(f.ctx))
	f.expect(t, "", "", clientv3.WithPrefix())
}

func TestMutexGivesUp(t *testing.T) {
	f := newFixture(t)
	first, second := f.session(t), f.session(t)
	one, two := concurrency.NewMutex(first, f.prefix), concurrency.NewMutex(second, f.prefix)
	must(t, one.Lock(f.ctx))
	ctx, cancel := context.WithTimeout(f.ctx, 200*time.Millisecond)
	defer cancel()
	if err := two.Lock(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("Lock of a held mutex returned %v, want a deadline error", err)
	}
	equal(t, "keys of the mutex after the timeout", f.get(t, "", clientv3.WithPrefix()).Count, 1)
}

// incrementUnderLock adds 1 to the key "counter". The read and the write are separate requests, so only the
// mutex prevents a lost update.
func (f *fixture) incrementUnderLock(mutex *concurrency.Mutex) error {
	if err := mutex.Lock(f.ctx); err != nil {
		return err
	}
	response, err := f.Get(f.ctx, f.key("counter"))
	if err != nil {
		return err
	}
	count, err := strconv.Atoi(string(response.Kvs[0].Value))
	if err != nil {
		return err
	}
	if _, err := f.Put(f.ctx, f.key("counter"), strconv.Itoa(count+1)); err != nil {
		return err
	}
	return mutex.Unlock(f.ctx)
}

func TestMutexExcludes(t *testing.T) {
	f := newFixture(t)
	const workers, rounds = 5, 4
	f.put(t, "counter", "0")
	var mutexes []*concurrency.Mutex
	for range workers {
		mutexes = append(mutexes, concurrency.NewMutex(f.session(t), f.key("mutex")))
	}
	done := make(chan error, workers)
	for _, mutex := range mutexes {
		go func() {
			var err error
			for round := 0; round < rounds && err == nil; round++ {
				err = f.incrementUnderLock(mutex)
			}
			done <- err
		}()
	}
	for range workers {
		must(t, next(t, "a worker", done))
	}
	f.expect(t, fmt.Sprint("counter=", workers*rounds), "counter")
}

func TestElection(t *testing.T) {
	f := newFixture(t)
	first, second := f.session(t), f.session(t)
	one, two := concurrency.NewElection(first, f.prefix), concurrency.NewElection(second, f.prefix)
	if _, err := one.Leader(f.ctx); !errors.Is(err, concurrency.ErrElectionNoLeader) {
		t.Fatalf("Leader before the first campaign returned %v, want ErrElectionNoLeader", err)
	}
	observed := one.Observe(f.ctx)
	expectLeader := func(value string) {
		t.Helper()
		for string(next(t, "the leader", observed).Kvs[0].Value) != value {
			continue
		}
		leader, err := two.Leader(f.ctx)
		must(t, err)
		equal(t, "leader", string(leader.Kvs[0].Value), value)
	}
	must(t, one.Campaign(f.ctx, "one"))
	expectLeader("one")
	elected := make(chan error, 1)
	go func() { elected <- two.Campaign(f.ctx, "two") }()
	must(t, one.Proclaim(f.ctx, "one again"))
	expectLeader("one again")
	resumed := concurrency.ResumeElection(first, f.prefix, one.Key(), one.Rev())
	must(t, resumed.Proclaim(f.ctx, "one resumed"))
	expectLeader("one resumed")
	must(t, one.Resign(f.ctx))
	must(t, next(t, "the second leader", elected))
	expectLeader("two")
	if err := one.Proclaim(f.ctx, "no more"); !errors.Is(err, concurrency.ErrElectionNotLeader) {
		t.Fatalf("Proclaim after Resign returned %v, want ErrElectionNotLeader", err)
	}
	must(t, second.Close())
	if _, err := one.Leader(f.ctx); !errors.Is(err, concurrency.ErrElectionNoLeader) {
		t.Fatalf("Leader after the session was closed returned %v, want ErrElectionNoLeader", err)
	}
}
