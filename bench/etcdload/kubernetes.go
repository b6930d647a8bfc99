package main

import (
	"context"
	"fmt"
	"math/rand"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

// The objects have the sizes of config maps, and the calls are those of kube-apiserver.
const (
	objectBytesMin = 2000
	objectBytesMax = 10000
	listedPrefix   = "k8s/registry/configmaps/listed/"
	fillers        = 100
	pageKeys       = 500
	churnInterval  = 20 * time.Millisecond
)

var objectBytes = func() []byte {
	content := make([]byte, objectBytesMax)
	rand.New(rand.NewSource(1)).Read(content)
	return content
}()

// create puts an object unless it exists.
func create(client *clientv3.Client, prefix string, number int64) error {
	size := objectBytesMin + number*7919%(objectBytesMax-objectBytesMin)
	name := fmt.Sprintf("%sobject-%07d", prefix, number)
	_, err := kubernetes.Client{Client: client}.OptimisticPut(
		context.Background(), name, objectBytes[:size], 0, kubernetes.PutOptions{})
	return err
}

// creates makes new objects, in a namespace of this run.
func creates(length time.Duration) report {
	prefix := fmt.Sprintf("k8s/registry/configmaps/run-%x/", time.Now().UnixNano())
	var last atomic.Int64
	return closedLoop(length, func(client *clientv3.Client, _ string) error {
		return create(client, prefix, last.Add(1))
	})
}

// lists reads all objects of a namespace at once, as the apiserver does without its cache.
func lists(length time.Duration) report { return listing(length) }

// keyLists reads only their keys. The apiserver estimates the size of a resource so.
func keyLists(length time.Duration) report { return listing(length, clientv3.WithKeysOnly()) }

func listing(length time.Duration, options ...clientv3.OpOption) report {
	createListed()
	options = append(options, clientv3.WithPrefix())
	return closedLoop(length, func(client *clientv3.Client, _ string) error {
		found, err := client.Get(context.Background(), listedPrefix, options...)
		if err == nil && len(found.Kvs) != rangeKeys {
			check(fmt.Errorf("a list has %d objects of %d", len(found.Kvs), rangeKeys))
		}
		return err
	})
}

// createListed makes the objects of the lists, unless an earlier run has.
func createListed() {
	client := connect(1)[0]
	defer client.Close()
	count, err := kubernetes.Client{Client: client}.Count(context.Background(), listedPrefix, kubernetes.CountOptions{})
	check(err)
	if count == rangeKeys {
		return
	}
	each(fillers, func(first int, _ *load) {
		for number := first; number < rangeKeys; number += fillers {
			check(create(client, listedPrefix, int64(number)))
		}
	})
}

// pagedLists reads the filled key space in pages at one revision, as the apiserver does, beside a writer.
func pagedLists(length time.Duration) report {
	stop, stopped := make(chan struct{}), make(chan struct{})
	go churn(connect(1)[0], stop, stopped)
	defer func() { close(stop); <-stopped }()
	return closedLoop(length, func(client *clientv3.Client, _ string) error {
		start, revision, left := key(0), int64(0), int64(0)
		for {
			page, err := client.Get(context.Background(), start,
				clientv3.WithRange(key(*keys)), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
			check(err)
			if revision == 0 {
				revision, left = page.Header.Revision, page.Count
			}
			if page.Count != left || page.More != (left > pageKeys) {
				check(fmt.Errorf("a page counts %d keys, and %d are left", page.Count, left))
			}
			if !page.More {
				return nil
			}
			start, left = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", left-int64(len(page.Kvs))
		}
	})
}

// churn creates keys among the listed ones, and deletes each again.
func churn(client *clientv3.Client, stop <-chan struct{}, stopped chan<- struct{}) {
	defer close(stopped)
	for ticks := time.Tick(churnInterval); ; {
		select {
		case <-stop:
			return
		case <-ticks:
			name := key(rand.Intn(*keys)) + "-new"
			_, err := client.Put(context.Background(), name, value())
			check(err)
			_, err = client.Delete(context.Background(), name)
			check(err)
		}
	}
}
