// The published storage tests, run through the API server's watch cache, which serves nearly all reads. One
// watch fills the cache, and the cache serves lists and gets. For a consistent list, the cache requests
// progress until it has reached the revision of the store.

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"path"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	clientcache "k8s.io/client-go/tools/cache"
	"k8s.io/utils/clock"

	"kvd/tests/suite"
)

const nodeField = "spec.nodeName"

// cachedPrefix begins every key of a store with a cache.
const cachedPrefix = "/registry"

// cacheFixture is a store with a watch cache in front of it.
type cacheFixture struct {
	*fixture
	storage.Interface
	cache *cacher.Cacher
}

// cacheOptions selects the key function and the indexes of a cache.
type cacheOptions struct {
	clusterScoped bool
	indexed       bool
	// key replaces the key function of the API server.
	key func(prefix string, object runtime.Object) (string, error)
}

func newCacheFixture(t *testing.T) *cacheFixture {
	return newCacheFixtureWith(t, cacheOptions{})
}

func newCacheFixtureWith(t *testing.T, options cacheOptions) *cacheFixture {
	t.Helper()
	s := newFixtureWith(t, storeOptions{prefix: cachedPrefix, clusterScoped: options.clusterScoped})
	key := storage.NamespaceKeyFunc
	if options.clusterScoped {
		key = storage.NoNamespaceKeyFunc
	}
	if options.key != nil {
		key = options.key
	}
	config := cacher.Config{
		Storage:             s.store.Interface,
		Versioner:           storage.APIObjectVersioner{},
		GroupResource:       podResource,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		ResourcePrefix:      podsPrefix,
		KeyFunc:             func(object runtime.Object) (string, error) { return key(podsPrefix, object) },
		GetAttrsFunc:        podAttributes,
		NewFunc:             newPod,
		NewListFunc:         newPodList,
		Indexers:            &clientcache.Indexers{},
		Codec:               s.store.codec,
		Clock:               clock.RealClock{},
	}
	if options.indexed {
		config.IndexerFuncs = storage.IndexerFuncs{nodeField: func(object runtime.Object) string {
			return object.(*example.Pod).Spec.NodeName
		}}
		config.Indexers = &clientcache.Indexers{
			storage.FieldIndex(nodeField): func(object any) ([]string, error) {
				return []string{object.(*example.Pod).Spec.NodeName}, nil
			},
			storage.FieldIndex("metadata.namespace"): func(object any) ([]string, error) {
				return []string{object.(*example.Pod).Namespace}, nil
			},
		}
	}
	cache, err := cacher.NewCacherFromConfig(config)
	suite.Must(t, err)
	t.Cleanup(cache.Stop)
	// The cache rejects all requests until it is ready.
	suite.Must(t, cache.Wait(s.ctx))
	delegator := cacher.NewCacheDelegator(cache, s.store.Interface)
	t.Cleanup(delegator.Stop)
	return &cacheFixture{fixture: s, Interface: delegator, cache: cache}
}

func podAttributes(object runtime.Object) (labels.Set, fields.Set, error) {
	pod, ok := object.(*example.Pod)
	if !ok {
		return nil, nil, errors.New("not a pod")
	}
	return pod.Labels, fields.Set{
		"metadata.name":      pod.Name,
		"metadata.namespace": pod.Namespace,
		nodeField:            pod.Spec.NodeName,
		"spec.restartPolicy": string(pod.Spec.RestartPolicy),
		"status.phase":       string(pod.Status.Phase),
	}, nil
}

// compact compacts the store and the history of the cache.
func (c *cacheFixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	t.Helper()
	c.fixture.compact(ctx, t, resourceVersion)
	suite.Must(t, c.cache.Compact(resourceVersion))
}

// compactAndWait also waits until the cache has the compact revision, which it polls periodically.
func (c *cacheFixture) compactAndWait(ctx context.Context, t *testing.T, resourceVersion string) {
	t.Helper()
	c.compact(ctx, t, resourceVersion)
	suite.Eventually(t, func() error {
		if revision := c.Interface.CompactRevision(); fmt.Sprint(revision) != resourceVersion {
			return fmt.Errorf("the cache has the compact revision %d, want %s", revision, resourceVersion)
		}
		return nil
	})
}

// createWaitingStore is a store in which Create returns only when the cache has the object.
type createWaitingStore struct {
	storage.Interface
}

func (s createWaitingStore) Create(ctx context.Context, key string, object, out runtime.Object, ttl uint64) error {
	if err := s.Interface.Create(ctx, key, object, out, ttl); err != nil {
		return err
	}
	for deadline := time.Now().Add(suite.WaitTimeout); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		cached := newPod()
		err := s.Get(ctx, key, storage.GetOptions{ResourceVersion: "0"}, cached)
		if err == nil && equality.Semantic.DeepEqual(cached, out) {
			return nil
		}
		if err != nil && !storage.IsNotFound(err) {
			return err
		}
	}
	return fmt.Errorf("the cache did not receive %s", key)
}

// cacheTestArgs returns the arguments for a published test that needs only a store.
func cacheTestArgs(t *testing.T) (context.Context, *testing.T, storage.Interface) {
	c := newCacheFixture(t)
	return c.ctx, t, c.Interface
}

func waitingCacheTestArgs(t *testing.T) (context.Context, *testing.T, storage.Interface) {
	c := newCacheFixture(t)
	return c.ctx, t, createWaitingStore{c.Interface}
}

func ignoreReadCounts(*testing.T, uint64, uint64) {}

// withAndWithoutSnapshots runs a test twice. A list at an old revision is served once by the server, and once
// from a snapshot of the cache.
func withAndWithoutSnapshots(t *testing.T, test func(*testing.T, bool)) {
	for _, snapshots := range []bool{false, true} {
		t.Run(fmt.Sprintf("Snapshots=%v", snapshots), func(t *testing.T) {
			setFeatureGate(t, features.ListFromCacheSnapshot, snapshots)
			test(t, snapshots)
		})
	}
}

func TestCacheList(t *testing.T) {
	withAndWithoutSnapshots(t, func(t *testing.T, _ bool) {
		c := newCacheFixtureWith(t, cacheOptions{indexed: true})
		storagetesting.RunTestList(c.ctx, t, c.Interface, c.compact, true, c.lists)
	})
}

// The published test requires that the cache does not learn of a write to another resource before the next
// consistent list. kvd's early progress exists so that it does.
func TestFreshCacheConsistentListWithoutEarlyProgress(t *testing.T) {
	withAndWithoutSnapshots(t, func(t *testing.T, snapshots bool) {
		c := newCacheFixture(t)
		storagetesting.RunTestConsistentList(c.ctx, t, c.Interface, c.increaseRevision, true, true, snapshots)
	})
}

func TestCacheGetListNonRecursive(t *testing.T) {
	withAndWithoutSnapshots(t, func(t *testing.T, _ bool) {
		c := newCacheFixture(t)
		storagetesting.RunTestGetListNonRecursive(c.ctx, t, c.increaseRevision, c.Interface)
	})
}

func TestCacheCompactRevision(t *testing.T) {
	setFeatureGate(t, features.ListFromCacheSnapshot, true)
	c := newCacheFixture(t)
	storagetesting.RunTestCompactRevision(c.ctx, t, c.Interface, c.increaseRevision, c.compactAndWait)
}

func TestCacheListContinuation(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestListContinuation(c.ctx, t, c.Interface, ignoreReadCounts)
}

func TestCacheListContinuationWithFilter(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestListContinuationWithFilter(c.ctx, t, c.Interface, ignoreReadCounts)
}

func TestCacheNamespaceScopedList(t *testing.T) {
	c := newCacheFixtureWith(t, cacheOptions{indexed: true})
	storagetesting.RunTestNamespaceScopedList(c.ctx, t, c.Interface)
}

func TestCacheClusterScopedWatch(t *testing.T) {
	c := newCacheFixtureWith(t, cacheOptions{indexed: true, clusterScoped: true})
	storagetesting.RunTestClusterScopedWatch(c.ctx, t, c.Interface)
}

func TestCacheNamespaceScopedWatch(t *testing.T) {
	c := newCacheFixtureWith(t, cacheOptions{indexed: true})
	storagetesting.RunTestNamespaceScopedWatch(c.ctx, t, c.Interface)
}

func TestCacheWatchDispatchBookmarkEvents(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestWatchDispatchBookmarkEvents(c.ctx, t, c.Interface, true)
}

func TestCacheWatchBookmarksWithCorrectResourceVersion(t *testing.T) {
	storagetesting.RunTestOptionalWatchBookmarksWithCorrectResourceVersion(cacheTestArgs(t))
}

func TestFreshCacheWatchSemantics(t *testing.T) {
	storagetesting.RunWatchSemantics(waitingCacheTestArgs(t))
}

func TestCacheWatchSemanticInitialEventsExtended(t *testing.T) {
	storagetesting.RunWatchSemanticInitialEventsExtended(waitingCacheTestArgs(t))
}

func TestCacheWatchListMatchSingle(t *testing.T) {
	storagetesting.RunWatchListMatchSingle(waitingCacheTestArgs(t))
}

func TestCacheCreateWithTTL(t *testing.T) {
	storagetesting.RunTestCreateWithTTL(cacheTestArgs(t))
}

func TestCacheCreateWithKeyExist(t *testing.T) {
	storagetesting.RunTestCreateWithKeyExist(cacheTestArgs(t))
}

func TestCacheUnconditionalDelete(t *testing.T) {
	storagetesting.RunTestUnconditionalDelete(cacheTestArgs(t))
}

func TestCacheConditionalDelete(t *testing.T) {
	storagetesting.RunTestConditionalDelete(cacheTestArgs(t))
}

func TestCacheDeleteWithSuggestion(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestion(cacheTestArgs(t))
}

func TestCacheDeleteWithSuggestionAndConflict(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestionAndConflict(cacheTestArgs(t))
}

func TestCacheDeleteWithConflict(t *testing.T) {
	storagetesting.RunTestDeleteWithConflict(cacheTestArgs(t))
}

func TestCacheDeleteWithSuggestionOfDeletedObject(t *testing.T) {
	storagetesting.RunTestDeleteWithSuggestionOfDeletedObject(cacheTestArgs(t))
}

func TestCacheValidateDeletionWithSuggestion(t *testing.T) {
	storagetesting.RunTestValidateDeletionWithSuggestion(cacheTestArgs(t))
}

func TestCacheValidateDeletionWithOnlySuggestionValid(t *testing.T) {
	storagetesting.RunTestValidateDeletionWithOnlySuggestionValid(cacheTestArgs(t))
}

func TestCachePreconditionalDeleteWithSuggestion(t *testing.T) {
	storagetesting.RunTestPreconditionalDeleteWithSuggestion(cacheTestArgs(t))
}

func TestCachePreconditionalDeleteWithOnlySuggestionPass(t *testing.T) {
	storagetesting.RunTestPreconditionalDeleteWithOnlySuggestionPass(cacheTestArgs(t))
}

func TestCacheGetListRecursivePrefix(t *testing.T) {
	storagetesting.RunTestGetListRecursivePrefix(cacheTestArgs(t))
}

func TestCacheListPaging(t *testing.T) {
	storagetesting.RunTestListPaging(cacheTestArgs(t))
}

func TestCacheKeySchema(t *testing.T) {
	// The test stores objects without a namespace and without a name, and finds them in the cache.
	key := func(prefix string, object runtime.Object) (string, error) {
		pod := object.(*example.Pod)
		return prefix + path.Join(pod.Namespace, pod.Name), nil
	}
	c := newCacheFixtureWith(t, cacheOptions{key: key})
	storagetesting.RunTestKeySchema(c.ctx, t, c.Interface)
}

func TestCacheGuaranteedUpdateWithTTL(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithTTL(cacheTestArgs(t))
}

func TestCacheGuaranteedUpdateWithConflict(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithConflict(cacheTestArgs(t))
}

func TestCacheGuaranteedUpdateWithSuggestionAndConflict(t *testing.T) {
	storagetesting.RunTestGuaranteedUpdateWithSuggestionAndConflict(cacheTestArgs(t))
}

func TestCacheWatch(t *testing.T) {
	storagetesting.RunTestWatch(cacheTestArgs(t))
}

func TestCacheDeleteTriggerWatch(t *testing.T) {
	storagetesting.RunTestDeleteTriggerWatch(cacheTestArgs(t))
}

func TestCacheWatchFromNonZero(t *testing.T) {
	storagetesting.RunTestWatchFromNonZero(cacheTestArgs(t))
}

func TestCacheDelayedWatchDelivery(t *testing.T) {
	storagetesting.RunTestDelayedWatchDelivery(cacheTestArgs(t))
}

func TestCacheWatcherTimeout(t *testing.T) {
	storagetesting.RunTestWatcherTimeout(cacheTestArgs(t))
}

func TestCacheWatchInitializationSignal(t *testing.T) {
	storagetesting.RunTestWatchInitializationSignal(cacheTestArgs(t))
}

func TestCacheSendInitialEventsBackwardCompatibility(t *testing.T) {
	storagetesting.RunSendInitialEventsBackwardCompatibility(cacheTestArgs(t))
}
