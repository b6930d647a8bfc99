// Package main runs etcd's Go client, with its recipes, against the endpoints that it is given, and exits 0 if all is as
// with etcd. In between it watches while nodes are killed: see run_through_failovers in ../tools.py.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/v3"
)

const limit = 3 * time.Minute

func main() {
	client, err := clientv3.New(settings(os.Args[1], os.Args[2:]...))
	must(err)
	ctx, cancel := context.WithTimeout(context.Background(), 2*limit)
	defer cancel()
	for _, step := range []struct {
		name string
		run  func(context.Context, *clientv3.Client)
	}{
		{"keys", keys}, {"range stream", streams}, {"transactions", transactions}, {"watches", watches}, {"leases", leases},
		{"members", members}, {"session and mutex", mutexes}, {"election", elections}, {"STM", memory},
		{"namespace", namespaces}, {"ordering", orderings}, {"leasing", leasings}, {"mirror", mirrors},
		{"naming", namings}, {"failovers", failovers},
	} {
		step.run(ctx, client)
		fmt.Println("ok:", step.name)
	}
	must(client.Close())
}

// settings takes the endpoints, and for a secured cluster the CA, a certificate, its key, a user and a password.
func settings(endpoints string, credentials ...string) clientv3.Config {
	made := clientv3.Config{Endpoints: strings.Split(endpoints, ","), DialTimeout: limit}
	if len(credentials) > 0 {
		files := transport.TLSInfo{TrustedCAFile: credentials[0], CertFile: credentials[1], KeyFile: credentials[2]}
		secured, err := files.ClientConfig()
		must(err)
		made.TLS, made.Username, made.Password = secured, credentials[3], credentials[4]
	}
	return made
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func check(isSo bool, what string, got ...any) {
	if !isSo {
		fmt.Fprintln(os.Stderr, "not so:", what, got)
		os.Exit(1)
	}
}
