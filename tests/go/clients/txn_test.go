// Transactions: every comparison, both branches, nesting, and invalid requests.

package clients

import (
	"fmt"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kvd/tests/suite"
)

// evaluate reports whether all comparisons are true now. Both branches contain a read, because etcd evaluates
// a transaction without one against the member's local state, which may be stale.
func (f *fixture) evaluate(t *testing.T, compares ...clientv3.Cmp) bool {
	t.Helper()
	read := clientv3.OpGet(f.prefix)
	response, err := f.Txn(f.ctx).If(compares...).Then(read).Else(read).Commit()
	suite.Must(t, err)
	return response.Succeeded
}

func TestTxnComparisons(t *testing.T) {
	f := newFixture(t)
	lease, err := f.Grant(f.ctx, 600)
	suite.Must(t, err)
	created := f.put(t, "a", "m").Header.Revision
	changed := f.put(t, "a", "m", clientv3.WithLease(lease.ID)).Header.Revision
	key, none := f.key("a"), f.key("none")
	for _, c := range []struct {
		name   string
		target clientv3.Cmp
		equal  any
		above  any
		below  any
	}{
		{"value", clientv3.Value(key), "m", "z", "a"},
		{"version", clientv3.Version(key), 2, 3, 1},
		{"created", clientv3.CreateRevision(key), created, created + 1, created - 1},
		{"changed", clientv3.ModRevision(key), changed, changed + 1, changed - 1},
		{"lease", clientv3.LeaseValue(key), lease.ID, lease.ID + 1, lease.ID - 1},
	} {
		trueCmps := []clientv3.Cmp{
			clientv3.Compare(c.target, "=", c.equal), clientv3.Compare(c.target, "!=", c.above),
			clientv3.Compare(c.target, "<", c.above), clientv3.Compare(c.target, ">", c.below),
		}
		falseCmps := []clientv3.Cmp{
			clientv3.Compare(c.target, "=", c.above), clientv3.Compare(c.target, "!=", c.equal),
			clientv3.Compare(c.target, "<", c.equal), clientv3.Compare(c.target, ">", c.equal),
		}
		for i, cmp := range trueCmps {
			suite.Equal(t, fmt.Sprint(c.name, " true comparison ", i), f.evaluate(t, cmp), true)
		}
		for i, cmp := range falseCmps {
			suite.Equal(t, fmt.Sprint(c.name, " false comparison ", i), f.evaluate(t, cmp), false)
			suite.Equal(t, fmt.Sprint(c.name, " true and false comparison ", i), f.evaluate(t, trueCmps[0], cmp), false)
		}
		suite.Equal(t, c.name+" all true comparisons", f.evaluate(t, trueCmps...), true)
	}
	suite.Equal(t, "no value of a missing key", f.evaluate(t, clientv3.Compare(clientv3.Value(none), "=", "")), false)
	suite.Equal(t, "version of a missing key", f.evaluate(t, clientv3.Compare(clientv3.Version(none), "=", 0)), true)
	f.put(t, "b", "m")
	allEqual := clientv3.Compare(clientv3.Value(f.prefix).WithPrefix(), "=", "m")
	suite.Equal(t, "a whole prefix", f.evaluate(t, allEqual), true)
	f.put(t, "c", "n")
	suite.Equal(t, "a prefix with one different value", f.evaluate(t, allEqual), false)
	suite.Equal(t, "no comparisons", f.evaluate(t), true)
}

func TestTxnBranches(t *testing.T) {
	f := newFixture(t)
	missing := clientv3.Compare(clientv3.CreateRevision(f.key("a")), "=", 0)
	commit := func() *clientv3.TxnResponse {
		response, err := f.Txn(f.ctx).If(missing).Then(
			clientv3.OpPut(f.key("a"), "1"), clientv3.OpGet(f.key("a")), clientv3.OpDelete(f.key("b")),
		).Else(
			clientv3.OpGet(f.prefix, clientv3.WithPrefix()), clientv3.OpDelete(f.key("a"), clientv3.WithPrevKV()),
		).Commit()
		suite.Must(t, err)
		return response
	}
	f.put(t, "b", "2")
	then := commit()
	suite.Equal(t, "succeeded", then.Succeeded, true)
	suite.Equal(t, "responses", len(then.Responses), 3)
	read := then.Responses[1].GetResponseRange()
	suite.Equal(t, "read after the put", string(read.Kvs[0].Value), "1")
	suite.Equal(t, "revision of the read key", read.Kvs[0].ModRevision, then.Header.Revision)
	suite.Equal(t, "deleted", then.Responses[2].GetResponseDeleteRange().Deleted, 1)

	otherwise := commit()
	suite.Equal(t, "succeeded again", otherwise.Succeeded, false)
	suite.Equal(t, "keys", len(otherwise.Responses[0].GetResponseRange().Kvs), 1)
	deleted := otherwise.Responses[1].GetResponseDeleteRange()
	suite.Equal(t, "deleted value", string(deleted.PrevKvs[0].Value), "1")
	suite.Equal(t, "revision of the else branch", otherwise.Header.Revision, then.Header.Revision+1)

	reads, err := f.Txn(f.ctx).Then(clientv3.OpGet(f.key("a"))).Commit()
	suite.Must(t, err)
	suite.Equal(t, "revision after a read-only transaction", reads.Header.Revision, otherwise.Header.Revision)
}

func TestTxnNested(t *testing.T) {
	f := newFixture(t)
	f.put(t, "a", "1")
	valueIs := func(value string) []clientv3.Cmp {
		return []clientv3.Cmp{clientv3.Compare(clientv3.Value(f.key("a")), "=", value)}
	}
	set := func(name, value string) []clientv3.Op {
		return []clientv3.Op{clientv3.OpPut(f.key(name), value)}
	}
	innermost := clientv3.OpTxn(valueIs("1"), set("deep", "yes"), set("deep", "no"))
	inner := clientv3.OpTxn(valueIs("2"), set("inner", "yes"), append(set("inner", "no"), innermost))
	response, err := f.Txn(f.ctx).If(valueIs("1")...).Then(append(set("outer", "yes"), inner)...).Commit()
	suite.Must(t, err)
	suite.Equal(t, "outer", response.Succeeded, true)
	nested := response.Responses[1].GetResponseTxn()
	suite.Equal(t, "inner", nested.Succeeded, false)
	suite.Equal(t, "innermost", nested.Responses[1].GetResponseTxn().Succeeded, true)
	all := f.expect(t, "a=1 deep=yes inner=no outer=yes", "", clientv3.WithPrefix())
	for _, pair := range all.Kvs[1:] {
		suite.Equal(t, "revision of "+string(pair.Key), pair.ModRevision, response.Header.Revision)
	}
}

func TestTxnRefused(t *testing.T) {
	f := newFixture(t)
	f.put(t, "a", "1")
	duplicate := clientv3.OpPut(f.key("b"), "2")
	_, err := f.Txn(f.ctx).Then(duplicate, duplicate).Commit()
	expectError(t, err, rpctypes.ErrDuplicateKey)
	var many []clientv3.Op
	for i := range 129 {
		many = append(many, clientv3.OpPut(f.key(fmt.Sprint(i)), "x"))
	}
	_, err = f.Txn(f.ctx).Then(many...).Commit()
	expectError(t, err, rpctypes.ErrTooManyOps)
	f.expect(t, "a=1", "", clientv3.WithPrefix())
	_, err = f.Txn(f.ctx).Then(many[:128]...).Commit()
	suite.Must(t, err)
}

// TestTxnUndone checks that an error found during apply rolls back the whole transaction.
func TestTxnUndone(t *testing.T) {
	t.Run("lease", func(t *testing.T) {
		f := newFixture(t)
		f.put(t, "a", "1")
		_, err := f.Txn(f.ctx).Then(clientv3.OpPut(f.key("b"), "2"), clientv3.OpPut(f.key("c"), "3", clientv3.WithLease(1))).Commit()
		expectError(t, err, rpctypes.ErrLeaseNotFound)
		f.expect(t, "a=1", "", clientv3.WithPrefix())
	})
	t.Run("revision", func(t *testing.T) {
		f := newFixture(t)
		future := f.put(t, "a", "1").Header.Revision + 1_000_000
		_, err := f.Txn(f.ctx).Then(clientv3.OpPut(f.key("b"), "2"), clientv3.OpGet(f.key("a"), clientv3.WithRev(future))).Commit()
		expectError(t, err, rpctypes.ErrFutureRev)
		f.expect(t, "a=1", "", clientv3.WithPrefix())
	})
}

func TestTxnCountersAreExact(t *testing.T) {
	f := newFixture(t)
	const workers, steps = 5, 10
	f.put(t, "counter", "0")
	var group sync.WaitGroup
	errs := make(chan error, workers)
	for range workers {
		group.Go(func() { errs <- f.incrementCounter(steps) })
	}
	group.Wait()
	close(errs)
	for err := range errs {
		suite.Must(t, err)
	}
	counter := f.expect(t, fmt.Sprint("counter=", workers*steps), "counter").Kvs[0]
	suite.Equal(t, "version", counter.Version, workers*steps+1)
}

// incrementCounter increments the counter steps times, each time by compare-and-swap.
func (f *fixture) incrementCounter(steps int) error {
	key := f.key("counter")
	for done := 0; done < steps; {
		read, err := f.Get(f.ctx, key)
		if err != nil {
			return err
		}
		var value int
		if _, err := fmt.Sscan(string(read.Kvs[0].Value), &value); err != nil {
			return err
		}
		unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", read.Kvs[0].ModRevision)
		swapped, err := f.Txn(f.ctx).If(unchanged).Then(clientv3.OpPut(key, fmt.Sprint(value+1))).Commit()
		if err != nil {
			return err
		}
		if swapped.Succeeded {
			done++
		}
	}
	return nil
}
