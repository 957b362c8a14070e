// The storage tests that k8s.io/apiserver publishes, run on its etcd3 store: watches.

package kubernetes

import (
	"testing"

	"k8s.io/apiserver/pkg/features"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

func TestStoreWatch(t *testing.T) {
	storagetesting.RunTestWatch(storeTestArgs(t))
}

func TestStoreClusterScopedWatch(t *testing.T) {
	storagetesting.RunTestClusterScopedWatch(storeTestArgs(t))
}

func TestStoreNamespaceScopedWatch(t *testing.T) {
	storagetesting.RunTestNamespaceScopedWatch(storeTestArgs(t))
}

func TestStoreDeleteTriggerWatch(t *testing.T) {
	storagetesting.RunTestDeleteTriggerWatch(storeTestArgs(t))
}

func TestStoreWatchFromNonZero(t *testing.T) {
	storagetesting.RunTestWatchFromNonZero(storeTestArgs(t))
}

func TestStoreDelayedWatchDelivery(t *testing.T) {
	storagetesting.RunTestDelayedWatchDelivery(storeTestArgs(t))
}

func TestStoreWatchContextCancel(t *testing.T) {
	storagetesting.RunTestWatchContextCancel(storeTestArgs(t))
}

func TestStoreWatcherTimeout(t *testing.T) {
	storagetesting.RunTestWatcherTimeout(storeTestArgs(t))
}

func TestStoreWatchInitializationSignal(t *testing.T) {
	storagetesting.RunTestWatchInitializationSignal(storeTestArgs(t))
}

func TestStoreWatchFromZero(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestWatchFromZero(s.ctx, t, s.store, s.compact)
}

func TestStoreWatchError(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestWatchError(s.ctx, t, s.store)
}

func TestStoreWatchErrorIsBlockingFurtherEvents(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunWatchErrorIsBlockingFurtherEvents(s.ctx, t, s.store)
}

func TestStoreWatchWithUnsafeDelete(t *testing.T) {
	setFeatureGate(t, features.AllowUnsafeMalformedObjectDeletion, true)
	s := newFixture(t)
	storagetesting.RunTestWatchWithUnsafeDelete(s.ctx, t, s.store, corruptObjectError(t))
}

func TestStoreProgressNotify(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunOptionalTestProgressNotify(s.ctx, t, s.store, s.increaseRevision)
}

func TestStoreWatchDispatchBookmarkEvents(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestWatchDispatchBookmarkEvents(s.ctx, t, s.store, false)
}

func TestStoreSendInitialEventsBackwardCompatibility(t *testing.T) {
	storagetesting.RunSendInitialEventsBackwardCompatibility(storeTestArgs(t))
}

// watchSemantics needs a new cluster for each call: the published test watches from revision 1, which must
// not be compacted, and always uses the same names.
func watchSemantics(t *testing.T, stream, concurrently bool) {
	setFeatureGate(t, features.EtcdRangeStream, stream)
	setFeatureGate(t, features.ConcurrentWatchObjectDecode, concurrently)
	storagetesting.RunWatchSemantics(storeTestArgs(t))
}

func TestFreshStoreWatchSemanticsPages(t *testing.T)  { watchSemantics(t, false, false) }
func TestFreshStoreWatchSemanticsStream(t *testing.T) { watchSemantics(t, true, false) }

func TestFreshStoreWatchSemanticsPagesConcurrentDecode(t *testing.T)  { watchSemantics(t, false, true) }
func TestFreshStoreWatchSemanticsStreamConcurrentDecode(t *testing.T) { watchSemantics(t, true, true) }

func TestStoreWatchSemanticInitialEventsExtended(t *testing.T) {
	withAndWithoutRangeStream(t, func(t *testing.T) {
		storagetesting.RunWatchSemanticInitialEventsExtended(storeTestArgs(t))
	})
}

func TestStoreWatchListMatchSingle(t *testing.T) {
	withAndWithoutRangeStream(t, func(t *testing.T) {
		storagetesting.RunWatchListMatchSingle(storeTestArgs(t))
	})
}
