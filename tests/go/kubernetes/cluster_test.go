// Connections to the cluster under test, and helpers for all tests.
//
// `tests/go/run` sets KVD_SUITE_KILLS to 1 if members are being killed and restarted.
//
// Each test deletes ALL keys first, where the API server's own tests would start a new server. A test named
// TestFresh... gets a new cluster without writes or compactions.
package kubernetes

import (
	"context"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"

	"kvd/tests/suite"
)

const dialTimeout = 20 * time.Second

func TestMain(m *testing.M) { suite.Main(m) }

// connect returns a client like the one that the API server has for each resource.
func connect(t *testing.T) *kubernetes.Client {
	t.Helper()
	return connectTo(t, suite.Endpoints())
}

func connectTo(t *testing.T, urls []string, overrides ...func(*clientv3.Config)) *kubernetes.Client {
	t.Helper()
	config := clientv3.Config{
		Endpoints:            urls,
		DialTimeout:          dialTimeout,
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	}
	for _, override := range overrides {
		override(&config)
	}
	client, err := kubernetes.New(config)
	suite.Must(t, err)
	t.Cleanup(func() { client.Close() })
	client.Kubernetes = withRetriesIfKilling(client)
	return client
}

// connectEach returns one client for each member.
func connectEach(t *testing.T) []*kubernetes.Client {
	t.Helper()
	var clients []*kubernetes.Client
	for _, endpoint := range suite.Endpoints() {
		clients = append(clients, connectTo(t, []string{endpoint}))
	}
	return clients
}

func deleteAllKeys(t *testing.T, client *clientv3.Client) {
	t.Helper()
	suite.Eventually(t, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := client.Delete(ctx, "\x00", clientv3.WithFromKey())
		return err
	})
}
