// Connections to the cluster under test, and helpers for all tests.
//
// `tests/go/run` starts the cluster and sets this variable:
//
//	KVD_SUITE_ENDPOINTS  client URLs of all members, separated by commas
//
// Each test has its own key prefix. Some tests change users or alarms, or compact, so no tests run in
// parallel.
package clients

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	dialTimeout = 10 * time.Second
	// waitTimeout limits the wait for a condition or a message.
	waitTimeout = 30 * time.Second
	// testTimeout limits the context of a fixture.
	testTimeout = 60 * time.Second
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

// fixture holds the client, the context and the key prefix of one test.
type fixture struct {
	*clientv3.Client
	ctx context.Context
	// prefix begins every key of the test.
	prefix string
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	client := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	f := &fixture{Client: client, ctx: ctx, prefix: fmt.Sprintf("%s-%d/", t.Name(), time.Now().UnixNano())}
	return f
}

func connect(t *testing.T, overrides ...func(*clientv3.Config)) *clientv3.Client {
	t.Helper()
	config := clientv3.Config{Endpoints: endpoints(), DialTimeout: dialTimeout, Logger: zap.NewNop()}
	for _, override := range overrides {
		override(&config)
	}
	client, err := clientv3.New(config)
	must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

func connectTo(t *testing.T, endpoint string) *clientv3.Client {
	t.Helper()
	return connect(t, func(config *clientv3.Config) { config.Endpoints = []string{endpoint} })
}

func (f *fixture) key(name string) string { return f.prefix + name }

func (f *fixture) put(t *testing.T, name, value string, options ...clientv3.OpOption) *clientv3.PutResponse {
	t.Helper()
	response, err := f.Put(f.ctx, f.key(name), value, options...)
	must(t, err)
	return response
}

func (f *fixture) get(t *testing.T, name string, options ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	response, err := f.Get(f.ctx, f.key(name), options...)
	must(t, err)
	return response
}

// format returns the keys without the test's prefix, and their values, as in `a=1 b=2`.
func (f *fixture) format(response *clientv3.GetResponse) string {
	var pairs []string
	for _, pair := range response.Kvs {
		pairs = append(pairs, strings.TrimPrefix(string(pair.Key), f.prefix)+"="+string(pair.Value))
	}
	return strings.Join(pairs, " ")
}

func (f *fixture) expect(t *testing.T, want, name string, options ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	response := f.get(t, name, options...)
	equal(t, "keys", f.format(response), want)
	return response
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

func expectError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

// eventually calls try until it succeeds. After waitTimeout, the test fails with the last error.
func eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %v: %v", waitTimeout, err)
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

// waitClosed discards values until the channel is closed. The test fails after waitTimeout.
func waitClosed[T any](t *testing.T, what string, channel <-chan T) {
	t.Helper()
	deadline := time.After(waitTimeout)
	for {
		select {
		case _, ok := <-channel:
			if !ok {
				return
			}
		case <-deadline:
			t.Fatalf("%s: not closed within %v", what, waitTimeout)
		}
	}
}
