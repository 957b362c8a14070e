// Software transactional memory of clientv3's concurrency package, at each isolation level.

package clients

import (
	"fmt"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kvd/tests/suite"
)

var isolations = map[string]concurrency.Isolation{
	"SerializableSnapshot": concurrency.SerializableSnapshot,
	"Serializable":         concurrency.Serializable,
	"RepeatableReads":      concurrency.RepeatableReads,
	"ReadCommitted":        concurrency.ReadCommitted,
}

const accounts, initialBalance = 5, 100

// newSingleEndpointFixture returns a fixture that uses only the first member. An STM makes serializable
// reads, at some isolation levels no others. Only the member that acknowledged a write is sure to have
// applied it.
func newSingleEndpointFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.Client = connectTo(t, suite.Endpoints()[0])
	return f
}

// transfer moves money between accounts. The sum is constant if each transaction reads a consistent state.
func (f *fixture) transfer(isolation concurrency.Isolation, worker, times int) error {
	for i := range times {
		from, to := f.key(fmt.Sprint((worker+i)%accounts)), f.key(fmt.Sprint((worker+2*i+1)%accounts))
		if from == to {
			continue
		}
		move := func(stm concurrency.STM) error {
			fromBalance, err := strconv.Atoi(stm.Get(from))
			if err != nil {
				return err
			}
			toBalance, err := strconv.Atoi(stm.Get(to))
			if err != nil {
				return err
			}
			amount := fromBalance / 2
			stm.Put(from, strconv.Itoa(fromBalance-amount))
			stm.Put(to, strconv.Itoa(toBalance+amount))
			return nil
		}
		if _, err := concurrency.NewSTM(f.Client, move, concurrency.WithIsolation(isolation), concurrency.WithAbortContext(f.ctx)); err != nil {
			return err
		}
	}
	return nil
}

func TestSTMTransfers(t *testing.T) {
	for name, isolation := range isolations {
		if name == "ReadCommitted" {
			// This level permits lost updates.
			continue
		}
		t.Run(name, func(t *testing.T) {
			f := newSingleEndpointFixture(t)
			for i := range accounts {
				f.put(t, fmt.Sprint(i), fmt.Sprint(initialBalance))
			}
			const workers = 4
			done := make(chan error, workers)
			for worker := range workers {
				go func() { done <- f.transfer(isolation, worker, 10) }()
			}
			for range workers {
				suite.Must(t, suite.Next(t, "a worker", done))
			}
			sum := 0
			for _, pair := range f.get(t, "", clientv3.WithPrefix()).Kvs {
				value, err := strconv.Atoi(string(pair.Value))
				suite.Must(t, err)
				sum += value
			}
			suite.Equal(t, "sum", sum, accounts*initialBalance)
		})
	}
}

func TestSTMReadsAndWrites(t *testing.T) {
	for name, isolation := range isolations {
		t.Run(name, func(t *testing.T) {
			f := newSingleEndpointFixture(t)
			f.put(t, "a", "1")
			f.put(t, "b", "2")
			var readBack string
			apply := func(stm concurrency.STM) error {
				if stm.Rev(f.key("a")) == 0 || stm.Rev(f.key("none")) != 0 {
					return fmt.Errorf("Rev is 0 for an existing key, or not 0 for a missing key")
				}
				stm.Put(f.key("a"), stm.Get(f.key("a"))+stm.Get(f.key("b")))
				readBack = stm.Get(f.key("a"))
				stm.Del(f.key("b"))
				return nil
			}
			response, err := concurrency.NewSTM(f.Client, apply, concurrency.WithIsolation(isolation),
				concurrency.WithPrefetch(f.key("a"), f.key("b")))
			suite.Must(t, err)
			suite.Equal(t, "succeeded", response.Succeeded, true)
			suite.Equal(t, "read of the transaction's own write", readBack, "12")
			f.expect(t, "a=12", "", clientv3.WithPrefix())
		})
	}
}

// TestSTMConflicts overwrites a key that a transaction has read. The isolation level decides whether the
// transaction is retried.
func TestSTMConflicts(t *testing.T) {
	for name, isolation := range isolations {
		t.Run(name, func(t *testing.T) {
			f := newSingleEndpointFixture(t)
			f.put(t, "read", "old")
			attempts := 0
			apply := func(stm concurrency.STM) error {
				attempts++
				value := stm.Get(f.key("read"))
				if attempts == 1 {
					if _, err := f.Put(f.ctx, f.key("read"), "new"); err != nil {
						return err
					}
				}
				stm.Put(f.key("written"), value)
				return nil
			}
			_, err := concurrency.NewSTM(f.Client, apply, concurrency.WithIsolation(isolation))
			suite.Must(t, err)
			if isolation == concurrency.ReadCommitted {
				suite.Equal(t, "attempts", attempts, 1)
				f.expect(t, "written=old", "written")
			} else {
				suite.Equal(t, "attempts", attempts, 2)
				f.expect(t, "written=new", "written")
			}
		})
	}
}
