// Put, get, delete and compact, with every option that clientv3 has for them.

package clients

import (
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kvd/tests/suite"
)

func TestPutOptions(t *testing.T) {
	f := newFixture(t)
	if first := f.put(t, "a", "1", clientv3.WithPrevKV()); first.PrevKv != nil {
		t.Fatalf("a new key has the previous value %v", first.PrevKv)
	}
	second := f.put(t, "a", "2", clientv3.WithPrevKV())
	suite.Equal(t, "previous value", string(second.PrevKv.Value), "1")
	suite.Equal(t, "previous version", second.PrevKv.Version, 1)

	lease, err := f.Grant(f.ctx, 600)
	suite.Must(t, err)
	f.put(t, "a", "3", clientv3.WithLease(lease.ID))
	f.put(t, "a", "", clientv3.WithIgnoreValue(), clientv3.WithLease(lease.ID))
	kept := f.expect(t, "a=3", "a").Kvs[0]
	suite.Equal(t, "lease", kept.Lease, int64(lease.ID))
	suite.Equal(t, "version", kept.Version, 4)
	f.put(t, "a", "5", clientv3.WithIgnoreLease())
	suite.Equal(t, "lease after WithIgnoreLease", f.expect(t, "a=5", "a").Kvs[0].Lease, int64(lease.ID))
	f.put(t, "a", "6")
	suite.Equal(t, "lease after a plain put", f.get(t, "a").Kvs[0].Lease, 0)

	_, err = f.Put(f.ctx, f.key("none"), "", clientv3.WithIgnoreValue())
	expectError(t, err, rpctypes.ErrKeyNotFound)
	_, err = f.Put(f.ctx, f.key("none"), "x", clientv3.WithIgnoreLease())
	expectError(t, err, rpctypes.ErrKeyNotFound)
	_, err = f.Put(f.ctx, f.key("a"), "value", clientv3.WithIgnoreValue())
	expectError(t, err, rpctypes.ErrValueProvided)
	_, err = f.Put(f.ctx, f.key("a"), "x", clientv3.WithLease(1))
	expectError(t, err, rpctypes.ErrLeaseNotFound)
	_, err = f.Put(f.ctx, "", "x")
	expectError(t, err, rpctypes.ErrEmptyKey)
	_, err = f.Put(f.ctx, f.key("large"), strings.Repeat("x", 1600<<10))
	expectError(t, err, rpctypes.ErrRequestTooLarge)
	f.expect(t, "a=6", "", clientv3.WithPrefix())
}

func TestGetRanges(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{"a", "b", "b/1", "b/2", "c", "d"} {
		f.put(t, name, "v")
	}
	f.expect(t, "b=v", "b")
	f.expect(t, "b=v b/1=v b/2=v", "b", clientv3.WithPrefix())
	f.expect(t, "b=v b/1=v b/2=v c=v", "b", clientv3.WithRange(f.key("d")))
	f.expect(t, "", "d", clientv3.WithRange(f.key("b")))
	f.expect(t, "", "missing")
	from := f.get(t, "c", clientv3.WithFromKey(), clientv3.WithLimit(2))
	suite.Equal(t, "from key", f.format(from), "c=v d=v")

	keys := f.get(t, "b", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	suite.Equal(t, "keys only", f.format(keys), "b= b/1= b/2=")
	if keys.Kvs[0].ModRevision == 0 {
		t.Fatal("a keys-only range returned no mod revision")
	}
	count := f.get(t, "b", clientv3.WithPrefix(), clientv3.WithCountOnly())
	suite.Equal(t, "count", count.Count, 3)
	suite.Equal(t, "keys of a count-only range", len(count.Kvs), 0)
	f.expect(t, "a=v b=v b/1=v b/2=v c=v d=v", "", clientv3.WithPrefix(), clientv3.WithSerializable())
	_, err := f.Get(f.ctx, "")
	expectError(t, err, rpctypes.ErrEmptyKey)
}

func TestGetPages(t *testing.T) {
	f := newFixture(t)
	const keys, page = 57, 10
	for i := range keys {
		f.put(t, fmt.Sprintf("%03d", i), "v")
	}
	first := f.get(t, "", clientv3.WithPrefix(), clientv3.WithLimit(page))
	revision := first.Header.Revision
	// Later writes do not appear in the pages of that revision.
	f.put(t, "0305", "late")
	_, err := f.Delete(f.ctx, f.key("050"))
	suite.Must(t, err)

	end := clientv3.GetPrefixRangeEnd(f.prefix)
	seen, response := len(first.Kvs), first
	for response.More {
		remaining := int64(keys - seen)
		last := string(response.Kvs[len(response.Kvs)-1].Key)
		response, err = f.Get(f.ctx, last+"\x00", clientv3.WithRange(end), clientv3.WithLimit(page), clientv3.WithRev(revision))
		suite.Must(t, err)
		suite.Equal(t, "count of the remaining keys", response.Count, remaining)
		for i, pair := range response.Kvs {
			suite.Equal(t, "key", string(pair.Key), f.key(fmt.Sprintf("%03d", seen+i)))
		}
		seen += len(response.Kvs)
	}
	suite.Equal(t, "keys on all pages", seen, keys)
	suite.Equal(t, "count of the first page", first.Count, keys)
}

func TestGetSorted(t *testing.T) {
	f := newFixture(t)
	f.put(t, "b", "1")
	f.put(t, "a", "3")
	f.put(t, "c", "2")
	f.put(t, "b", "9")
	for _, by := range []struct {
		target                clientv3.SortTarget
		ascending, descending string
	}{
		{clientv3.SortByKey, "a=3 b=9 c=2", "c=2 b=9 a=3"},
		{clientv3.SortByValue, "c=2 a=3 b=9", "b=9 a=3 c=2"},
		{clientv3.SortByCreateRevision, "b=9 a=3 c=2", "c=2 a=3 b=9"},
		{clientv3.SortByModRevision, "a=3 c=2 b=9", "b=9 c=2 a=3"},
	} {
		f.expect(t, by.ascending, "", clientv3.WithPrefix(), clientv3.WithSort(by.target, clientv3.SortAscend))
		f.expect(t, by.descending, "", clientv3.WithPrefix(), clientv3.WithSort(by.target, clientv3.SortDescend))
	}
	version := f.get(t, "", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByVersion, clientv3.SortDescend), clientv3.WithLimit(1))
	suite.Equal(t, "key with the highest version", f.format(version), "b=9")

	for want, options := range map[string][]clientv3.OpOption{
		"b=9": clientv3.WithFirstCreate(), "c=2": clientv3.WithLastCreate(),
		"a=3": clientv3.WithFirstKey(),
	} {
		f.expect(t, want, "", options...)
	}
	f.expect(t, "a=3", "", clientv3.WithFirstRev()...)
	f.expect(t, "b=9", "", clientv3.WithLastRev()...)
	f.expect(t, "c=2", "", clientv3.WithLastKey()...)
}

func TestGetByRevision(t *testing.T) {
	f := newFixture(t)
	first := f.put(t, "a", "1").Header.Revision
	second := f.put(t, "a", "2").Header.Revision
	created := f.put(t, "b", "3").Header.Revision
	f.expect(t, "a=1", "a", clientv3.WithRev(first))
	old := f.expect(t, "a=2", "", clientv3.WithPrefix(), clientv3.WithRev(second))
	if old.Header.Revision < created {
		t.Fatalf("the header has revision %d, want the current one, at least %d", old.Header.Revision, created)
	}
	all := clientv3.WithPrefix()
	f.expect(t, "b=3", "", all, clientv3.WithMinModRev(created))
	f.expect(t, "a=2", "", all, clientv3.WithMaxModRev(second))
	f.expect(t, "b=3", "", all, clientv3.WithMinCreateRev(second))
	f.expect(t, "a=2", "", all, clientv3.WithMaxCreateRev(first))
	_, err := f.Get(f.ctx, f.key("a"), clientv3.WithRev(created+1_000_000))
	expectError(t, err, rpctypes.ErrFutureRev)
}

func TestDelete(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{"a", "b1", "b2", "c", "d"} {
		f.put(t, name, name)
	}
	one, err := f.Delete(f.ctx, f.key("a"), clientv3.WithPrevKV())
	suite.Must(t, err)
	suite.Equal(t, "deleted", one.Deleted, 1)
	suite.Equal(t, "previous value", string(one.PrevKvs[0].Value), "a")
	none, err := f.Delete(f.ctx, f.key("a"))
	suite.Must(t, err)
	suite.Equal(t, "deleted again", none.Deleted, 0)
	suite.Equal(t, "revision after deleting a missing key", none.Header.Revision, one.Header.Revision)
	prefix, err := f.Delete(f.ctx, f.key("b"), clientv3.WithPrefix(), clientv3.WithPrevKV())
	suite.Must(t, err)
	suite.Equal(t, "deleted by prefix", prefix.Deleted, 2)
	suite.Equal(t, "previous values", len(prefix.PrevKvs), 2)
	span, err := f.Delete(f.ctx, f.key("c"), clientv3.WithRange(f.key("d")))
	suite.Must(t, err)
	suite.Equal(t, "deleted by range", span.Deleted, 1)
	f.expect(t, "d=d", "", clientv3.WithPrefix())
	// A key that is created again starts at version 1.
	f.put(t, "a", "again")
	suite.Equal(t, "version", f.get(t, "a").Kvs[0].Version, 1)
}

func TestCompact(t *testing.T) {
	f := newFixture(t)
	first := f.put(t, "a", "1").Header.Revision
	f.put(t, "b", "1")
	second := f.put(t, "a", "2").Header.Revision
	compacted, err := f.Compact(f.ctx, second, clientv3.WithCompactPhysical())
	suite.Must(t, err)
	if compacted.Header.Revision < second {
		t.Fatalf("the compaction returned revision %d, want at least %d", compacted.Header.Revision, second)
	}
	_, err = f.Get(f.ctx, f.key("a"), clientv3.WithRev(first))
	expectError(t, err, rpctypes.ErrCompacted)
	f.expect(t, "a=2 b=1", "", clientv3.WithPrefix(), clientv3.WithRev(second))
	_, err = f.Compact(f.ctx, second)
	expectError(t, err, rpctypes.ErrCompacted)
	_, err = f.Compact(f.ctx, second+1_000_000)
	expectError(t, err, rpctypes.ErrFutureRev)
}

func TestEveryMemberReadsWhatWasWritten(t *testing.T) {
	f := newFixture(t)
	for round := range 20 {
		value := fmt.Sprint(round)
		revision := f.put(t, "a", value).Header.Revision
		for _, endpoint := range suite.Endpoints() {
			response, err := connectTo(t, endpoint).Get(f.ctx, f.key("a"))
			suite.Must(t, err)
			suite.Equal(t, "value at "+endpoint, string(response.Kvs[0].Value), value)
			suite.Equal(t, "revision at "+endpoint, response.Kvs[0].ModRevision, revision)
		}
	}
}
