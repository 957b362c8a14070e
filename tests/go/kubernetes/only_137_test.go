//go:build kubernetes137

// The calls that have other arguments in Kubernetes 1.37 than in 1.38.

package kubernetes

import (
	"testing"

	"go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
)

const moduleFile = "1.37.mod"

func newEtcdStore(client *kubernetes.Client, compactor etcd3.Compactor, codec runtime.Codec, options storeOptions,
	transformer value.Transformer, leases etcd3.LeaseManagerConfig) (etcdStore, error) {
	versioner := storage.APIObjectVersioner{}
	return etcd3.New(client, compactor, codec, newPod, newPodList, options.prefix, podsPrefix, podResource,
		transformer, leases, etcd3.NewDefaultDecoder(codec, versioner), versioner)
}

func TestCacheGet(t *testing.T) {
	storagetesting.RunTestGet(cacheTestArgs(t))
}

func TestCacheWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(cacheTestArgs(t))
}

func TestStoreGet(t *testing.T) {
	storagetesting.RunTestGet(storeTestArgs(t))
}

func TestStoreWatchDeleteEventObjectHaveLatestRV(t *testing.T) {
	storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(storeTestArgs(t))
}
