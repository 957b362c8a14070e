// Retries of writes that fail because a member is killed.
//
// clientv3 does not retry a write with an unknown outcome, because only the caller can decide what to do. The
// published tests fail on such an error, and some write a thousand objects in sequence. Each of their objects
// has one writer at a time, so the value of a key shows whether a write was applied.

package kubernetes

import (
	"bytes"
	"context"
	"errors"
	"os"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const attemptsMax = 100

type retryingClient struct {
	kubernetes.Interface
	// kv is the client's KV before a test wraps it to count the reads of the store.
	kv clientv3.KV
}

// withRetriesIfKilling adds retries only if members are being killed. Otherwise every error fails the test.
func withRetriesIfKilling(client *kubernetes.Client) kubernetes.Interface {
	if os.Getenv("KVD_SUITE_KILLS") != "1" {
		return client.Kubernetes
	}
	return retryingClient{client.Kubernetes, client.KV}
}

func (c retryingClient) OptimisticPut(ctx context.Context, key string, value []byte, revision int64, options kubernetes.PutOptions) (kubernetes.PutResponse, error) {
	for attempt := 1; ; attempt++ {
		response, err := c.Interface.OptimisticPut(ctx, key, value, revision, options)
		if attempt == attemptsMax || err != nil && !isUnavailable(err) {
			return response, err
		}
		if err == nil && (response.Succeeded || attempt == 1) {
			return response, nil
		}
		// An earlier attempt may have been applied despite its error.
		if got, getErr := c.kv.Get(ctx, key); getErr == nil && len(got.Kvs) == 1 {
			if stored := got.Kvs[0]; stored.ModRevision > revision && bytes.Equal(stored.Value, value) {
				return kubernetes.PutResponse{Succeeded: true, Revision: stored.ModRevision}, nil
			}
		}
		if err == nil {
			return response, nil
		}
	}
}

func isUnavailable(err error) bool {
	var etcdErr rpctypes.EtcdError
	if errors.As(err, &etcdErr) {
		return etcdErr.Code() == codes.Unavailable
	}
	return status.Code(err) == codes.Unavailable
}
