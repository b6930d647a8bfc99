package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The second team of bench/neighbour.py. bench/loads/coordload.py does the same with coord's client.
const (
	shopItems  = "shop/items/"
	listLoops  = 8
	largeBytes = 100 << 10
	spaceBytes = 100 << 20
	leakedTTL  = 3600
)

type loop func(*clientv3.Client) error

var large = strings.Repeat("v", largeBytes)

func rewrite(client *clientv3.Client) error {
	_, err := client.Put(context.Background(), "shop/large", large)
	return err
}

func addKey(client *clientv3.Client) error {
	_, err := client.Put(context.Background(), fmt.Sprintf("shop/more/%x", rand.Int63()), large)
	return err
}

func listItems(client *clientv3.Client) error {
	_, err := client.Get(context.Background(), shopItems, clientv3.WithPrefix())
	return err
}

func leakLease(client *clientv3.Client) error {
	_, err := client.Grant(context.Background(), leakedTTL)
	return err
}

func leakWatch(client *clientv3.Client) error {
	created := <-client.Watch(context.Background(), shopItems, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	return created.Err()
}

// fillShop puts the listed keys, and then large ones until the team has its space or is refused.
func fillShop(time.Duration) report {
	client, content := connect(1)[0], value()
	check(rewrite(client))
	each(fillers, func(first int, _ *load) {
		for number := first; number < rangeKeys; number += fillers {
			_, err := client.Put(context.Background(), shopItems+key(number), content)
			check(err)
		}
	})
	for used := rangeKeys * len(content); used < spaceBytes && addKey(client) == nil; used += largeBytes {
	}
	return report{}
}

func neighbour(length time.Duration) report {
	return repeat(length, rewrite, addKey, leakLease, leakWatch)
}

func neighbourLists(length time.Duration) report { return repeat(length) }

// repeat runs these loops beside those that list. None pauses after a refusal.
func repeat(length time.Duration, loops ...loop) report {
	for range listLoops {
		loops = append(loops, listItems)
	}
	connections, ends := connect(*conns), time.Now().Add(length)
	fmt.Println("ready")
	return summary(each(len(loops), func(number int, own *load) {
		for began := time.Now(); began.Before(ends); began = time.Now() {
			own.done(began, loops[number](connections[number%len(connections)]))
		}
	}))
}
