// Connections to the cluster under test, and helpers for all tests.
//
// `tests/go/run` starts the cluster and sets these variables:
//
//	KVD_SUITE_ENDPOINTS  client URLs of all members, separated by commas
//	KVD_SUITE_KILLS      1 if members are being killed and restarted
//
// Each test deletes ALL keys first, where the API server's own tests would start a new server. The endpoints
// therefore have no default. A test named TestFresh... gets a new cluster without writes or compactions.
package kubernetes

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
)

const (
	dialTimeout = 20 * time.Second
	// waitTimeout limits the wait for a condition or a message.
	waitTimeout = 30 * time.Second
)

func TestMain(m *testing.M) {
	if os.Getenv("KVD_SUITE_ENDPOINTS") == "" {
		fmt.Fprintln(os.Stderr, "no KVD_SUITE_ENDPOINTS: start these tests with tests/go/run")
		os.Exit(2)
	}
	os.Exit(m.Run())
}

func endpoints() []string {
	return strings.Split(os.Getenv("KVD_SUITE_ENDPOINTS"), ",")
}

// connect returns a client like the one that the API server has for each resource.
func connect(t *testing.T) *kubernetes.Client {
	t.Helper()
	return connectTo(t, endpoints())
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
	must(t, err)
	t.Cleanup(func() { client.Close() })
	client.Kubernetes = withRetriesIfKilling(client)
	return client
}

// connectEach returns one client for each member.
func connectEach(t *testing.T) []*kubernetes.Client {
	t.Helper()
	var clients []*kubernetes.Client
	for _, endpoint := range endpoints() {
		clients = append(clients, connectTo(t, []string{endpoint}))
	}
	return clients
}

func deleteAllKeys(t *testing.T, client *clientv3.Client) {
	t.Helper()
	eventually(t, waitTimeout, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := client.Delete(ctx, "\x00", clientv3.WithFromKey())
		return err
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// eventually calls try until it succeeds. After the timeout, the test fails with the last error.
func eventually(t *testing.T, timeout time.Duration, try func() error) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v: %v", timeout, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// next receives one value. The test fails if the channel is closed or waitTimeout passes.
func next[T any](t *testing.T, what string, from <-chan T) T {
	t.Helper()
	select {
	case value, ok := <-from:
		if !ok {
			t.Fatalf("%s: the channel is closed", what)
		}
		return value
	case <-time.After(waitTimeout):
		t.Fatalf("%s: received nothing within %v", what, waitTimeout)
		panic("unreachable")
	}
}
