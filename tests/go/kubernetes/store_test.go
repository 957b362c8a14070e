// The API server's etcd3 store on the cluster under test, and the callbacks that the published tests need.

package kubernetes

import (
	"context"
	"fmt"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagefeature "k8s.io/apiserver/pkg/storage/feature"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	featuregatetesting "k8s.io/component-base/featuregate/testing"
	"k8s.io/utils/clock"

	"kvd/tests/suite"
)

// valuePrefix begins every stored value, so that a test detects a value that was not transformed.
const valuePrefix = "kvd:"

const podsPrefix = "/pods/"

var podResource = schema.GroupResource{Resource: "pods"}

// fixture holds a store on the whole, empty key space, and a client that accesses its keys directly.
type fixture struct {
	ctx    context.Context
	store  *apiStore
	client *kubernetes.Client
	// reads counts the reads of keys, and lists records the list requests.
	reads *storagetesting.KVRecorder
	lists *storagetesting.KubernetesRecorder
}

// apiStore is the API server's store with a transformer that a test can replace.
type apiStore struct {
	storage.Interface
	codec       runtime.Codec
	transformer *swappableTransformer
}

// etcdStore is the store of the package etcd3, which does not export its type.
type etcdStore interface {
	storage.Interface
	Close()
}

type storeOptions struct {
	// prefix begins every key. The default is empty.
	prefix string
	codec  runtime.Codec
	// clusterScoped is true if keys have no namespace.
	clusterScoped bool
	// splitKey replaces the function that finds the name and the namespace in a key, which 1.38 has.
	splitKey func(key string) (name, namespace string, err error)
	// wrap wraps the transformer between encoded objects and stored bytes.
	wrap func(value.Transformer) value.Transformer
}

func newFixture(t *testing.T) *fixture {
	return newFixtureWith(t, storeOptions{})
}

func newFixtureWith(t *testing.T, options storeOptions) *fixture {
	t.Helper()
	client := connect(t)
	deleteAllKeys(t, client.Client)
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	reads := storagetesting.NewKVRecorder(client.KV, lists)
	client.Kubernetes, client.KV = lists, reads
	resetFeatureSupport(t)
	store := newStore(t, client, options)
	return &fixture{ctx: t.Context(), store: store, client: client, reads: reads, lists: lists}
}

func newStore(t *testing.T, client *kubernetes.Client, options storeOptions) *apiStore {
	t.Helper()
	codec := options.codec
	if codec == nil {
		codec = newCodec()
	}
	base := storagetesting.NewPrefixTransformer([]byte(valuePrefix), false)
	transformer := &swappableTransformer{current: base, base: base}
	used := value.Transformer(transformer)
	if options.wrap != nil {
		used = options.wrap(used)
	}
	leases := etcd3.NewDefaultLeaseManagerConfig()
	// Tests wait for objects with a TTL to expire, and the reuse of leases delays that.
	leases.ReuseDurationSeconds = 1
	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	store, err := newEtcdStore(client, compactor, codec, options, used, leases)
	suite.Must(t, err)
	t.Cleanup(store.Close)
	return &apiStore{Interface: store, codec: codec, transformer: transformer}
}

func newPod() runtime.Object     { return &example.Pod{} }
func newPodList() runtime.Object { return &example.PodList{} }

func newCodec() runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	utilruntime.Must(example.AddToScheme(scheme))
	utilruntime.Must(examplev1.AddToScheme(scheme))
	return serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
}

// swappableTransformer delegates to a transformer that can be replaced while watches use it.
type swappableTransformer struct {
	mutex   sync.RWMutex
	current value.Transformer
	base    *storagetesting.PrefixTransformer
}

func (s *swappableTransformer) get() value.Transformer {
	s.mutex.RLock()
	defer s.mutex.RUnlock()
	return s.current
}

func (s *swappableTransformer) TransformFromStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, bool, error) {
	return s.get().TransformFromStorage(ctx, data, dataCtx)
}

func (s *swappableTransformer) TransformToStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, error) {
	return s.get().TransformToStorage(ctx, data, dataCtx)
}

// swap installs a transformer and returns a function that restores the previous one.
func (s *swappableTransformer) swap(next value.Transformer) func() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	before := s.current
	s.current = next
	return func() {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		s.current = before
	}
}

func (s *apiStore) UnderlyingStorage() storage.Interface {
	return s.Interface
}

func (s *apiStore) UpdatePrefixTransformer(modify storagetesting.PrefixTransformerModifier) func() {
	changed := *s.transformer.base
	return s.transformer.swap(modify(&changed))
}

func (s *apiStore) UpdateTransformer(modify storagetesting.TransformerModifier) func() {
	return s.transformer.swap(modify(s.transformer.get()))
}

// setFeatureGate sets a feature gate until the test ends.
func setFeatureGate(t *testing.T, feature featuregate.Feature, enabled bool) {
	featuregatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, feature, enabled)
}

// resetFeatureSupport discards the server features that an earlier test has detected.
func resetFeatureSupport(t *testing.T) {
	before := storagefeature.DefaultFeatureSupportChecker
	storagefeature.DefaultFeatureSupportChecker = storagefeature.NewDefaultFeatureSupportChecker()
	t.Cleanup(func() { storagefeature.DefaultFeatureSupportChecker = before })
}

// increaseRevision writes a key outside the store's prefix, as a write of another resource does.
func (s *fixture) increaseRevision(ctx context.Context, t *testing.T) int64 {
	t.Helper()
	response, err := s.client.Put(ctx, "other", "written")
	suite.Must(t, err)
	return response.Header.Revision
}

// compact compacts as the API server does, by compare-and-swap on compact_rev_key. With
// ListFromCacheSnapshot, it waits until the store has the compact revision.
func (s *fixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	t.Helper()
	parsed, err := storage.APIObjectVersioner{}.ParseResourceVersion(resourceVersion)
	suite.Must(t, err)
	revision := int64(parsed)
	var keyVersion, compacted int64
	// If compact_rev_key exists, the first attempt only returns its version.
	suite.Eventually(t, func() error {
		ctx, cancel := context.WithTimeout(ctx, suite.WaitTimeout)
		defer cancel()
		keyVersion, _, compacted, err = etcd3.Compact(ctx, s.client.Client, keyVersion, revision)
		suite.Must(t, err)
		if compacted != revision {
			return fmt.Errorf("compact_rev_key has the revision %d, want %d", compacted, revision)
		}
		return nil
	})
	if utilfeature.DefaultFeatureGate.Enabled(features.ListFromCacheSnapshot) {
		suite.Eventually(t, func() error {
			if current := s.store.CompactRevision(); current != revision {
				return fmt.Errorf("the store has the compact revision %d, want %d", current, revision)
			}
			return nil
		})
	}
}

// checkStoredObject checks that an object is stored without the fields that only responses have.
func (s *fixture) checkStoredObject(ctx context.Context, t *testing.T, key string) {
	t.Helper()
	response, err := s.client.Client.Get(ctx, key)
	suite.Must(t, err)
	if len(response.Kvs) != 1 {
		t.Fatalf("the get of %s returned %d keys, want 1", key, len(response.Kvs))
	}
	stored, err := runtime.Decode(s.store.codec, response.Kvs[0].Value[len(valuePrefix):])
	suite.Must(t, err)
	pod := stored.(*example.Pod)
	if pod.ResourceVersion != "" || pod.SelfLink != "" {
		t.Errorf("%s is stored with resource version %q and link %q", key, pod.ResourceVersion, pod.SelfLink)
	}
}

// checkReadCounts checks the numbers of objects and pages that a list has read. Each page is twice as long as
// the previous one, up to 10,000 keys.
func (s *fixture) checkReadCounts(t *testing.T, page, objects uint64) {
	t.Helper()
	if seen := s.store.transformer.base.GetReadsAndReset(); seen != objects {
		t.Errorf("the list read %d objects, want %d", seen, objects)
	}
	pages := uint64(1)
	for read := uint64(1); page > 0 && read < objects; pages++ {
		page = min(2*page, 10_000)
		read += page
	}
	if calls := s.reads.GetReadsAndReset() + s.reads.GetStreamReadsAndReset(); calls != pages {
		t.Fatalf("the list made %d calls, want %d", calls, pages)
	}
}

// podKeys returns the keys of all pods, for the store's size estimation.
func (s *fixture) podKeys(ctx context.Context) ([]string, error) {
	response, err := s.client.Client.Get(ctx, podsPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	keys := make([]string, 0, len(response.Kvs))
	for _, pair := range response.Kvs {
		keys = append(keys, string(pair.Key))
	}
	return keys, nil
}
