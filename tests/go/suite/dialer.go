// A dialer that moves the connection of a client between members.

package suite

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// MemberDialer connects a client to the member that the test has selected. Client.SetEndpoints cannot move a
// watch, because gRPC keeps a connection until its streams have ended.
type MemberDialer struct {
	mutex sync.Mutex
	// endpoint is the selected member. If it is empty, dial fails.
	endpoint    string
	connections []net.Conn
}

// NewMemberDialer returns a dialer that connects to this member first.
func NewMemberDialer(endpoint string) *MemberDialer { return &MemberDialer{endpoint: endpoint} }

// Configure makes a client use the dialer.
func (d *MemberDialer) Configure(config *clientv3.Config) {
	// gRPC opens one connection for each endpoint. The dialer ignores the address.
	config.Endpoints = Endpoints()[:1]
	config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(d.dial))
}

func (d *MemberDialer) dial(ctx context.Context, _ string) (net.Conn, error) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	if d.endpoint == "" {
		return nil, errors.New("the test has disconnected the client")
	}
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(d.endpoint, "http://"))
	if err == nil {
		d.connections = append(d.connections, connection)
	}
	return connection, err
}

// MoveTo closes the client's connections and selects the member for the next ones.
func (d *MemberDialer) MoveTo(endpoint string) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	for _, connection := range d.connections {
		connection.Close()
	}
	d.endpoint, d.connections = endpoint, nil
}

// Disconnect closes the client's connections. New ones fail until the next MoveTo.
func (d *MemberDialer) Disconnect() { d.MoveTo("") }
