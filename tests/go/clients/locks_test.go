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

	"kvd/tests/suite"
)

func (f *fixture) session(t *testing.T, options ...concurrency.SessionOption) *concurrency.Session {
	t.Helper()
	session, err := concurrency.NewSession(f.Client, options...)
	suite.Must(t, err)
	return session
}

func TestSession(t *testing.T) {
	f := newFixture(t)
	session := f.session(t)
	f.put(t, "a", "1", clientv3.WithLease(session.Lease()))
	suite.Must(t, session.Close())
	waitClosed(t, "the session", session.Done())
	f.expect(t, "", "a")

	// A session notices a revocation at its next keepalive, so a third of the TTL must be below suite.WaitTimeout.
	orphan := f.session(t, concurrency.WithTTL(45))
	orphan.Orphan()
	waitClosed(t, "the orphan", orphan.Done())
	adopted := f.session(t, concurrency.WithLease(orphan.Lease()))
	suite.Equal(t, "lease", adopted.Lease(), orphan.Lease())
	_, err := f.Revoke(f.ctx, adopted.Lease())
	suite.Must(t, err)
	waitClosed(t, "the session with the revoked lease", adopted.Done())
}

func TestMutex(t *testing.T) {
	f := newFixture(t)
	first, second := f.session(t), f.session(t)
	one, two := concurrency.NewMutex(first, f.prefix), concurrency.NewMutex(second, f.prefix)
	suite.Must(t, one.Lock(f.ctx))
	suite.Equal(t, "owner", f.evaluate(t, one.IsOwner()), true)
	expectError(t, two.TryLock(f.ctx), concurrency.ErrLocked)
	locked := make(chan error, 1)
	go func() { locked <- two.Lock(f.ctx) }()
	suite.Eventually(t, func() error {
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
	suite.Must(t, one.Unlock(f.ctx))
	suite.Must(t, suite.Next(t, "the second owner", locked))
	suite.Equal(t, "owner", f.evaluate(t, two.IsOwner()), true)
	// Closing the owner's session releases the mutex.
	suite.Must(t, second.Close())
	suite.Must(t, one.TryLock(f.ctx))
	suite.Must(t, one.Unlock(f.ctx))
	f.expect(t, "", "", clientv3.WithPrefix())
}

func TestMutexGivesUp(t *testing.T) {
	f := newFixture(t)
	first, second := f.session(t), f.session(t)
	one, two := concurrency.NewMutex(first, f.prefix), concurrency.NewMutex(second, f.prefix)
	suite.Must(t, one.Lock(f.ctx))
	ctx, cancel := context.WithTimeout(f.ctx, 200*time.Millisecond)
	defer cancel()
	if err := two.Lock(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("Lock of a held mutex returned %v, want a deadline error", err)
	}
	suite.Equal(t, "keys of the mutex after the timeout", f.get(t, "", clientv3.WithPrefix()).Count, 1)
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
		suite.Must(t, suite.Next(t, "a worker", done))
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
		for string(suite.Next(t, "the leader", observed).Kvs[0].Value) != value {
			continue
		}
		leader, err := two.Leader(f.ctx)
		suite.Must(t, err)
		suite.Equal(t, "leader", string(leader.Kvs[0].Value), value)
	}
	suite.Must(t, one.Campaign(f.ctx, "one"))
	expectLeader("one")
	elected := make(chan error, 1)
	go func() { elected <- two.Campaign(f.ctx, "two") }()
	suite.Must(t, one.Proclaim(f.ctx, "one again"))
	expectLeader("one again")
	resumed := concurrency.ResumeElection(first, f.prefix, one.Key(), one.Rev())
	suite.Must(t, resumed.Proclaim(f.ctx, "one resumed"))
	expectLeader("one resumed")
	suite.Must(t, one.Resign(f.ctx))
	suite.Must(t, suite.Next(t, "the second leader", elected))
	expectLeader("two")
	if err := one.Proclaim(f.ctx, "no more"); !errors.Is(err, concurrency.ErrElectionNotLeader) {
		t.Fatalf("Proclaim after Resign returned %v, want ErrElectionNotLeader", err)
	}
	suite.Must(t, second.Close())
	if _, err := one.Leader(f.ctx); !errors.Is(err, concurrency.ErrElectionNoLeader) {
		t.Fatalf("Leader after the session was closed returned %v, want ErrElectionNoLeader", err)
	}
}
