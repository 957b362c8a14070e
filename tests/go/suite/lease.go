// Leases that may expire while the machine stalls.

package suite

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// shortLeaseAttemptsMax limits the attempts of WithShortLease.
const shortLeaseAttemptsMax = 3

// ShortLease is a lease with a TTL of a few seconds.
type ShortLease struct {
	ID clientv3.LeaseID
	// RenewedAt is not later than the request of the grant or of the last successful keepalive. The lease must
	// live for its TTL from then on.
	RenewedAt time.Time
}

// Grant returns a new lease with this TTL.
func Grant(t *testing.T, client clientv3.Lease, seconds int64) clientv3.LeaseID {
	t.Helper()
	response, err := client.Grant(t.Context(), seconds)
	Must(t, err)
	Equal(t, "time to live", response.TTL, seconds)
	return response.ID
}

// WithShortLease grants a lease and calls use, which returns ErrLeaseNotFound if the lease has expired. An
// expiry before the TTL fails the test. After the TTL it is correct, and use is called with a new lease.
func WithShortLease(t *testing.T, client clientv3.Lease, seconds int64, use func(*ShortLease) error) *ShortLease {
	t.Helper()
	for attempt := 1; ; attempt++ {
		lease := &ShortLease{RenewedAt: time.Now()}
		lease.ID = Grant(t, client, seconds)
		err := use(lease)
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			Must(t, err)
			return lease
		}
		elapsed := time.Since(lease.RenewedAt)
		message := fmt.Sprintf("attempt %d: a lease of %d s has expired within %v", attempt, seconds, elapsed)
		if elapsed < time.Duration(seconds)*time.Second || attempt == shortLeaseAttemptsMax {
			t.Fatal(message)
		}
		t.Log(message)
	}
}
