// Prints the revision and the key of each event, as Go's client delivers them. Unlike etcdctl, it does not ask to be
// disconnected while there is no leader.
//
// usage: watch ENDPOINT...
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	for response := range client.Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		if err := response.Err(); err != nil {
			log.Fatal(err)
		}
		for _, event := range response.Events {
			fmt.Println(event.Kv.ModRevision, string(event.Kv.Key))
		}
	}
}
