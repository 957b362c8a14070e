// Connections to the cluster under test, and helpers for all tests.
//
// Each test has its own key prefix. Some tests change users or alarms, or compact, so no tests run in
// parallel.
package clients

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kvd/tests/suite"
)

const (
	dialTimeout = 10 * time.Second
	// testTimeout limits the context of a fixture.
	testTimeout = 60 * time.Second
)

func TestMain(m *testing.M) { suite.Main(m) }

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
	config := clientv3.Config{Endpoints: suite.Endpoints(), DialTimeout: dialTimeout, Logger: zap.NewNop()}
	for _, override := range overrides {
		override(&config)
	}
	client, err := clientv3.New(config)
	suite.Must(t, err)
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
	suite.Must(t, err)
	return response
}

func (f *fixture) get(t *testing.T, name string, options ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	response, err := f.Get(f.ctx, f.key(name), options...)
	suite.Must(t, err)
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
	suite.Equal(t, "keys", f.format(response), want)
	return response
}

func expectError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

// waitClosed discards values until the channel is closed. The test fails after suite.WaitTimeout.
func waitClosed[T any](t *testing.T, what string, channel <-chan T) {
	t.Helper()
	deadline := time.After(suite.WaitTimeout)
	for {
		select {
		case _, ok := <-channel:
			if !ok {
				return
			}
		case <-deadline:
			t.Fatalf("%s: not closed within %v", what, suite.WaitTimeout)
		}
	}
}
