// A dialer that moves the connection of a client between members.

package clients

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// memberDialer connects a client to the member that the test has selected. Client.SetEndpoints cannot move a
// watch, because gRPC keeps a connection until its streams have ended.
type memberDialer struct {
	mutex sync.Mutex
	// endpoint is the selected member. If it is empty, dial fails.
	endpoint    string
	connections []net.Conn
}

// configure makes a client use the dialer.
func (d *memberDialer) configure(config *clientv3.Config) {
	// gRPC opens one connection for each endpoint. The dialer ignores the address.
	config.Endpoints = endpoints()[:1]
	config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(d.dial))
}

func (d *memberDialer) dial(ctx context.Context, _ string) (net.Conn, error) {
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

// moveTo closes the client's connections and selects the member for the next ones.
func (d *memberDialer) moveTo(endpoint string) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	for _, connection := range d.connections {
		connection.Close()
	}
	d.endpoint, d.connections = endpoint, nil
}

// disconnect closes the client's connections. New ones fail until the next moveTo.
func (d *memberDialer) disconnect() { d.moveTo("") }
