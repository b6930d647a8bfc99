// Package main shares the namespace team/ with coord's client: see check_namespace in ../../run_go.py.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
)

func main() {
	client := must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")}))
	client.KV = namespace.NewKV(client.KV, "team/")
	client.Watcher = namespace.NewWatcher(client.Watcher, "team/")
	client.Lease = namespace.NewLease(client.Lease, "team/")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// The session outlives this program, so that coord's client finds its lock taken.
	session := must(concurrency.NewSession(client, concurrency.WithTTL(600)))
	seen := []string{
		fmt.Sprint(concurrency.NewMutex(session, "of-python").TryLock(ctx)),
		fmt.Sprint(concurrency.NewMutex(session, "of-go").TryLock(ctx)),
		string(must(concurrency.NewElection(session, "leader").Leader(ctx)).Kvs[0].Value),
	}
	for _, pair := range must(client.Get(ctx, "x", clientv3.WithFromKey())).Kvs {
		seen = append(seen, string(pair.Key))
	}
	must(client.Put(ctx, "seen", strings.Join(seen, ", ")))
}

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}
