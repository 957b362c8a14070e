// The storage tests that k8s.io/apiserver publishes, run on its etcd3 store: objects and lists.
//
// This file only calls the tests with their arguments. coverage_test.go checks that none is missing.

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"

	"kvd/tests/suite"
)

// storeTestArgs returns the arguments for a published test that needs only a store.
func storeTestArgs(t *testing.T) (context.Context, *testing.T, storage.Interface) {
	s := newFixture(t)
	return s.ctx, t, s.store
}

func TestStoreCreateWithTTL(t *testing.T) {
	storagetesting.RunTestCreateWithTTL(storeTestArgs(t))
}

func TestStoreCreateWithKeyExist(t *testing.T) {
	storagetesting.RunTestCreateWithKeyExist(storeTestArgs(t))
}

func TestStoreUnconditionalDelete(t *testing.T) {
	storagetesting.RunTestUnconditionalDelete(storeTestArgs(t))
}

func TestStoreConditionalDelete(t *testing.T) {
	storagetesting.RunTestConditionalDelete(storeTestArgs(t))
}

func TestStoreDeleteWithSuggestion(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestion(storeTestArgs(t))
}

func TestStoreDeleteWithSuggestionAndConflict(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestionAndConflict(storeTestArgs(t))
}

func TestStoreDeleteWithConflict(t *testing.T) {
	storagetesting.RunTestDeleteWithConflict(storeTestArgs(t))
}

func TestStoreDeleteWithSuggestionOfDeletedObject(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestionOfDeletedObject(storeTestArgs(t))
}

func TestStoreValidateDeletionWithSuggestion(t *testing.T) {
	storagetesting.RunTestValidateDeletionWithSuggestion(storeTestArgs(t))
}

func TestStoreValidateDeletionWithOnlySuggestionValid(t *testing.T) {
	storagetesting.RunTestValidateDeletionWithOnlySuggestionValid(storeTestArgs(t))
}

func TestStorePreconditionalDeleteWithSuggestion(t *testing.T) {
	storagetesting.RunTestPreconditionalDeleteWithSuggestion(storeTestArgs(t))
}

func TestStorePreconditionalDeleteWithOnlySuggestionPass(t *testing.T) {
	storagetesting.RunTestPreconditionalDeleteWithOnlySuggestionPass(storeTestArgs(t))
}

func TestStoreGetListRecursivePrefix(t *testing.T) {
	storagetesting.RunTestGetListRecursivePrefix(storeTestArgs(t))
}

func TestStoreListPaging(t *testing.T) {
	storagetesting.RunTestListPaging(storeTestArgs(t))
}

func TestStoreNamespaceScopedList(t *testing.T) {
	storagetesting.RunTestNamespaceScopedList(storeTestArgs(t))
}

func TestStoreKeySchema(t *testing.T) {
	storagetesting.RunTestKeySchema(storeTestArgs(t))
}

func TestStoreGuaranteedUpdateWithTTL(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithTTL(storeTestArgs(t))
}

func TestStoreGuaranteedUpdateWithConflict(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithConflict(storeTestArgs(t))
}

func TestStoreGuaranteedUpdateWithSuggestionAndConflict(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithSuggestionAndConflict(storeTestArgs(t))
}

func TestStoreCreate(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestCreate(s.ctx, t, s.store, s.checkStoredObject)
}

func TestStoreGuaranteedUpdate(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestGuaranteedUpdate(s.ctx, t, s.store, s.checkStoredObject)
}

func TestStoreGuaranteedUpdateChecksStoredData(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestGuaranteedUpdateChecksStoredData(s.ctx, t, s.store)
}

func TestStoreTransformationFailure(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestTransformationFailure(s.ctx, t, s.store)
}

// withAndWithoutRangeStream runs a test twice: with lists in pages, and with RangeStream if the server
// supports it.
func withAndWithoutRangeStream(t *testing.T, test func(*testing.T)) {
	for _, stream := range []bool{false, true} {
		t.Run(fmt.Sprintf("RangeStream=%v", stream), func(t *testing.T) {
			setFeatureGate(t, features.EtcdRangeStream, stream)
			test(t)
		})
	}
}

func TestStoreList(t *testing.T) {
	withAndWithoutRangeStream(t, func(t *testing.T) {
		s := newFixture(t)
		storagetesting.RunTestList(s.ctx, t, s.store, s.compact, false, s.lists)
	})
}

func TestStoreConsistentList(t *testing.T) {
	withAndWithoutRangeStream(t, func(t *testing.T) {
		s := newFixture(t)
		storagetesting.RunTestConsistentList(s.ctx, t, s.store, s.increaseRevision, false, true, false)
	})
}

func TestStoreGetListNonRecursive(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestGetListNonRecursive(s.ctx, t, s.increaseRevision, s.store)
}

// usePagedReadsOnly is for tests that count reads. It disables the compactor's own reads, and
// RangeStream, which the server may not support.
func usePagedReadsOnly(t *testing.T) {
	setFeatureGate(t, features.ListFromCacheSnapshot, false)
	setFeatureGate(t, features.EtcdRangeStream, false)
}

func TestStoreListContinuation(t *testing.T) {
	usePagedReadsOnly(t)
	s := newFixture(t)
	storagetesting.RunTestListContinuation(s.ctx, t, s.store, s.checkReadCounts)
}

func TestStoreListPaginationRareObject(t *testing.T) {
	usePagedReadsOnly(t)
	s := newFixture(t)
	storagetesting.RunTestListPaginationRareObject(s.ctx, t, s.store, s.checkReadCounts)
}

func TestStoreListContinuationWithFilter(t *testing.T) {
	usePagedReadsOnly(t)
	s := newFixture(t)
	storagetesting.RunTestListContinuationWithFilter(s.ctx, t, s.store, s.checkReadCounts)
}

func TestStoreListInconsistentContinuation(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestListInconsistentContinuation(s.ctx, t, s.store, s.compact)
}

func TestStoreListResourceVersionMatch(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestListResourceVersionMatch(s.ctx, t, s.store)
}

func TestStoreCompactRevision(t *testing.T) {
	// The store watches for the compactions of other API servers only with this gate.
	setFeatureGate(t, features.ListFromCacheSnapshot, true)
	s := newFixture(t)
	storagetesting.RunTestCompactRevision(s.ctx, t, s.store, s.increaseRevision, s.compact)
}

func TestStoreStats(t *testing.T) {
	for _, sizes := range []bool{false, true} {
		t.Run(fmt.Sprintf("Sizes=%v", sizes), func(t *testing.T) {
			s := newFixture(t)
			if sizes {
				suite.Must(t, s.store.EnableResourceSizeEstimation(s.podKeys))
			}
			storagetesting.RunTestStats(s.ctx, t, s.store, s.store.codec, s.store.transformer, sizes)
		})
	}
}

// corruptObjectError returns the error that the store's transformer wrapper makes for an unreadable value.
func corruptObjectError(t *testing.T) error {
	t.Helper()
	transformer := etcd3.WithCorruptObjErrorHandlingTransformer(&failingTransformer{shouldFail: func() bool { return true }})
	_, _, err := transformer.TransformFromStorage(t.Context(), nil, value.DefaultContext("key"))
	if err == nil {
		t.Fatal("the failing transformer returned no error")
	}
	return err
}

// failingTransformer fails reads while shouldFail returns true. Otherwise it delegates.
type failingTransformer struct {
	value.Transformer
	shouldFail func() bool
}

var errInjected = errors.New("injected read error")

func (f *failingTransformer) TransformFromStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, bool, error) {
	if f.shouldFail() {
		return nil, false, errInjected
	}
	return f.Transformer.TransformFromStorage(ctx, data, dataCtx)
}

// failingCodec fails Decode while shouldFail returns true. Otherwise it delegates.
type failingCodec struct {
	runtime.Codec
	shouldFail func() bool
}

func (f *failingCodec) Decode(data []byte, kind *schema.GroupVersionKind, into runtime.Object) (runtime.Object, *schema.GroupVersionKind, error) {
	if f.shouldFail() {
		return nil, nil, errInjected
	}
	return f.Codec.Decode(data, kind, into)
}

// withReadFailures runs a test twice: with a transformer that fails, and with a codec that fails. The test
// gets a function that turns the failures on and off.
func withReadFailures(t *testing.T, test func(*testing.T, *fixture, func(bool))) {
	setFeatureGate(t, features.AllowUnsafeMalformedObjectDeletion, true)
	t.Run("Transform", func(t *testing.T) {
		var shouldFail atomic.Bool
		wrap := func(inner value.Transformer) value.Transformer {
			return &failingTransformer{Transformer: inner, shouldFail: shouldFail.Load}
		}
		test(t, newFixtureWith(t, storeOptions{wrap: wrap}), shouldFail.Store)
	})
	t.Run("Decode", func(t *testing.T) {
		var shouldFail atomic.Bool
		codec := &failingCodec{Codec: newCodec(), shouldFail: shouldFail.Load}
		test(t, newFixtureWith(t, storeOptions{codec: codec}), shouldFail.Store)
	})
}

func TestStoreDeleteExpectedTransformOrDecodeError(t *testing.T) {
	withReadFailures(t, func(t *testing.T, s *fixture, setFailing func(bool)) {
		storagetesting.RunTestDeleteExpectedTransformOrDecodeError(s.ctx, t, s.store, setFailing)
	})
}

func TestStoreDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	withReadFailures(t, func(t *testing.T, s *fixture, setFailing func(bool)) {
		storagetesting.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(s.ctx, t, s.store, setFailing)
	})
}

func TestStoreDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t *testing.T) {
	setFeatureGate(t, features.AllowUnsafeMalformedObjectDeletion, true)
	s := newFixture(t)
	storagetesting.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(s.ctx, t, s.store)
}

func TestStoreGetListWithErrorAggregation(t *testing.T) {
	setFeatureGate(t, features.AllowUnsafeMalformedObjectDeletion, true)
	s := newFixture(t)
	s.store.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s.store.Interface, podResource)
	storagetesting.RunTestGetListWithErrorAggregation(s.ctx, t, s.store, corruptObjectError(t))
}

func TestStoreGetListWithoutErrorAggregation(t *testing.T) {
	setFeatureGate(t, features.AllowUnsafeMalformedObjectDeletion, false)
	s := newFixture(t)
	storagetesting.RunTestGetListWithoutErrorAggregation(s.ctx, t, s.store, corruptObjectError(t))
}
