// Command kine runs kine with only the SQLite driver, as k3s embeds it when no datastore is configured. The
// published program includes the drivers of all other databases, which double the build time.
//
//	kine ADDRESS
//
// The database is db/state.db, as in k3s's /var/lib/rancher/k3s/server. This program compacts only when the
// API server requests it, and then up to the requested revision. By default kine would keep the last 1,000
// revisions.
package main

import (
	"context"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"github.com/k3s-io/kine/pkg/drivers"
	"github.com/k3s-io/kine/pkg/drivers/sqlite"
	"github.com/k3s-io/kine/pkg/server"
	"github.com/k3s-io/kine/pkg/signals"
	"google.golang.org/grpc"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: kine ADDRESS")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(address string) error {
	signalCtx := signals.SetupSignalContext()
	// The database is closed after the gRPC server has stopped.
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	// These values are the defaults of kine's flags.
	_, backend, err := sqlite.New(ctx, &running, &drivers.Config{
		CompactTimeout:   5 * time.Second,
		CompactBatchSize: 1000,
		PollInterval:     time.Second,
		PollBatchSize:    500,
	})
	if err != nil {
		return err
	}
	if err := backend.Start(ctx); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	// k3s allows its API server requests of this size.
	grpcServer := grpc.NewServer(grpc.MaxRecvMsgSize(2 << 20))
	server.New(backend, "http", 5*time.Second, "3.6.11").Register(grpcServer)
	go func() {
		<-signalCtx.Done()
		// A graceful stop would wait for watches, which never end.
		grpcServer.Stop()
	}()
	return grpcServer.Serve(listener)
}
