package main

import (
	"context"
	"fmt"
	"math/rand"
	"sync"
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

func objectName(prefix string, number int64) string {
	return fmt.Sprintf("%sobject-%07d", prefix, number)
}

func object(number int64) []byte {
	return objectBytes[:objectBytesMin+number*7919%(objectBytesMax-objectBytesMin)]
}

// create puts an object unless it exists.
func create(client *clientv3.Client, prefix string, number int64) error {
	_, err := kubernetes.Client{Client: client}.OptimisticPut(
		context.Background(), objectName(prefix, number), object(number), 0, kubernetes.PutOptions{})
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

// lists reads all objects of a namespace at once, as the apiserver does without its cache. With WithKeysOnly, it
// reads their keys, as the apiserver does to estimate the size of a resource. A write runs beside it, unless it is nil.
func lists(write func(*clientv3.Client), options ...clientv3.OpOption) func(time.Duration) report {
	return func(length time.Duration) report {
		createListed()
		if write != nil {
			// No write waits for the one before. Else a side that lets writes wait would list beside fewer of them.
			var writes sync.WaitGroup
			defer writes.Wait()
			defer beside(func(client *clientv3.Client) { writes.Go(func() { write(client) }) })()
		}
		return closedLoop(length, func(client *clientv3.Client, _ string) error {
			found, err := client.Get(context.Background(), listedPrefix, append(options, clientv3.WithPrefix())...)
			if err == nil && (len(found.Kvs) < rangeKeys || write == nil && len(found.Kvs) > rangeKeys) {
				check(fmt.Errorf("a list has %d objects of %d", len(found.Kvs), rangeKeys))
			}
			return err
		})
	}
}

// changeListed updates one of the listed objects. Then it creates one elsewhere among them, and deletes that again.
func changeListed(client *clientv3.Client) {
	number := rand.Int63n(rangeKeys)
	_, err := client.Put(context.Background(), objectName(listedPrefix, number), string(object(number)))
	check(err)
	churn(client, objectName(listedPrefix, rand.Int63n(rangeKeys)), string(object(number)))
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
	defer beside(func(client *clientv3.Client) { churn(client, key(rand.Intn(*keys)), value()) })()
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

// churn creates a key after the given one, and deletes it again.
func churn(client *clientv3.Client, after, content string) {
	_, err := client.Put(context.Background(), after+"-new", content)
	check(err)
	_, err = client.Delete(context.Background(), after+"-new")
	check(err)
}

// beside runs a write at each churnInterval, on a connection of its own, until stop is called.
func beside(write func(*clientv3.Client)) (stop func()) {
	client, stopping, stopped := connect(1)[0], make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for ticks := time.Tick(churnInterval); ; {
			select {
			case <-stopping:
				return
			case <-ticks:
				write(client)
			}
		}
	}()
	return func() { close(stopping); <-stopped }
}
