//go:build !kubernetes137

// The published tests that are new in Kubernetes 1.38, or have other arguments there.

package kubernetes

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
	"k8s.io/apiserver/pkg/storage/value"
)

const moduleFile = "go.mod"

func newEtcdStore(client *kubernetes.Client, compactor etcd3.Compactor, codec runtime.Codec, options storeOptions,
	transformer value.Transformer, leases etcd3.LeaseManagerConfig) (etcdStore, error) {
	versioner := storage.APIObjectVersioner{}
	splitKey := options.splitKey
	if splitKey == nil {
		splitKey = storagetesting.PodReverseKeyFunc(podsPrefix, !options.clusterScoped)
	}
	return etcd3.New(client, compactor, codec, newPod, newPodList, splitKey, options.prefix, podsPrefix, podResource,
		transformer, leases, etcd3.NewDefaultDecoder(codec, versioner), versioner)
}

func podKey(object runtime.Object) (string, error) {
	return storage.NamespaceKeyFunc(podsPrefix, object)
}

// The model of the package correctness begins at revision 1.
func TestFreshStoreCorrectness(t *testing.T) {
	s := newFixture(t)
	correctness.RunTestCorrectness(s.ctx, t, s.store, "", podKey, s.compact)
}

func TestFreshCacheCorrectness(t *testing.T) {
	c := newCacheFixture(t)
	correctness.RunTestCorrectness(c.ctx, t, c.Interface, cachedPrefix, podKey, c.compactAndWait)
}

func TestStoreGet(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestGet(s.ctx, t, s.store, s.increaseRevision)
}

func TestCacheGet(t *testing.T) {
	for _, fromCache := range []bool{false, true} {
		t.Run(fmt.Sprintf("FromCache=%v", fromCache), func(t *testing.T) {
			setFeatureGate(t, features.ConsistentGetFromCache, fromCache)
			c := newCacheFixture(t)
			storagetesting.RunTestGet(c.ctx, t, c.Interface, c.increaseRevision)
		})
	}
}

func TestStoreOptimisticConcurrency(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestOptimisticConcurrency(s.ctx, t, s.store, false, s.lists)
}

func TestStoreDeleteOnce(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestDeleteOnce(s.ctx, t, s.store, "", s.store.codec)
}

func TestCacheDeleteOnce(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestDeleteOnce(c.ctx, t, c.Interface, cachedPrefix, c.store.codec)
}

func TestStoreUpdateOnce(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestUpdateOnce(s.ctx, t, s.store, "", s.store.codec)
}

func TestCacheUpdateOnce(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestUpdateOnce(c.ctx, t, c.Interface, cachedPrefix, c.store.codec)
}

func TestStoreWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	for _, withoutPrevious := range []bool{false, true} {
		t.Run(fmt.Sprintf("WithoutPrevKV=%v", withoutPrevious), func(t *testing.T) {
			s := newFixture(t)
			storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(s.ctx, t, s.store, true, withoutPrevious, nil)
		})
	}
}

func TestCacheWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(c.ctx, t, c.Interface, true, false, nil)
}

func TestStoreWatchWithoutPrevKVReverseError(t *testing.T) {
	wrongKey := errors.New("the key has no name")
	s := newFixtureWith(t, storeOptions{splitKey: func(string) (string, string, error) { return "", "", wrongKey }})
	storagetesting.RunTestWatchWithoutPrevKVReverseError(s.ctx, t, s.store, wrongKey)
}

func TestStoreWatchMultiKeyTransaction(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestWatchMultiKeyTransaction(s.ctx, t, s.store, s.client.Client)
}

func TestCacheWatchMultiKeyTransaction(t *testing.T) {
	c := newCacheFixture(t)
	storagetesting.RunTestWatchMultiKeyTransaction(c.ctx, t, c.Interface, c.client.Client)
}

func TestStoreWatchResync(t *testing.T) {
	s := newFixture(t)
	storagetesting.RunTestWatchResync(s.ctx, t, s.store, false, false, s.compact, nil, nil)
}
