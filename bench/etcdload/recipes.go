package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	lockTTL      = 30
	idleSettle   = time.Second
	watchPrefix  = "bench/watch/"
	watchPutters = 10
	watchGiveUp  = 60 * time.Second
)

func session(client *clientv3.Client) *concurrency.Session {
	opened, err := concurrency.NewSession(client, concurrency.WithTTL(lockTTL))
	check(err)
	return opened
}

func lockOnce(mutex *concurrency.Mutex) error {
	if err := mutex.Lock(context.Background()); err != nil {
		return err
	}
	return mutex.Unlock(context.Background())
}

// lock locks and unlocks, again and again, with nobody else there.
func lock(length time.Duration) report {
	return lockBy(connect(1)[0], length)
}

// lockAny does that with a client that knows all members, and so sends two of three requests to a follower.
func lockAny(length time.Duration) report {
	return lockBy(open(strings.Split(*endpoints, ",")...), length)
}

func lockBy(client *clientv3.Client, length time.Duration) report {
	mutex := concurrency.NewMutex(session(client), "bench/lock")
	return oneByOne(length, func() error { return lockOnce(mutex) })
}

// oneByOne repeats a call. The first does not count.
func oneByOne(length time.Duration, call func() error) report {
	check(call())
	ends := time.Now().Add(length)
	return summary(each(1, func(_ int, own *load) {
		for began := time.Now(); began.Before(ends); began = time.Now() {
			own.done(began, call())
		}
	}))
}

// transfer locks two accounts, reads both balances in one request, and writes both if the locks are still held.
// It takes the locks in turn, since any other way could deadlock. It releases them side by side.
func transfer(length time.Duration) report {
	client, ctx := connect(1)[0], context.Background()
	shared := session(client)
	first, second := concurrency.NewMutex(shared, "bench/account/1"), concurrency.NewMutex(shared, "bench/account/2")
	balances := []string{"bench/balance/1", "bench/balance/2"}
	_, err := client.Txn(ctx).Then(clientv3.OpPut(balances[0], "0"), clientv3.OpPut(balances[1], "0")).Commit()
	check(err)
	return oneByOne(length, func() error {
		check(first.Lock(ctx))
		check(second.Lock(ctx))
		read, err := client.Txn(ctx).Then(clientv3.OpGet(balances[0]), clientv3.OpGet(balances[1])).Commit()
		check(err)
		var puts []clientv3.Op
		for i, change := range []int{-1, 1} {
			balance, err := strconv.Atoi(string(read.Responses[i].GetResponseRange().Kvs[0].Value))
			check(err)
			puts = append(puts, clientv3.OpPut(balances[i], strconv.Itoa(balance+change)))
		}
		written, err := client.Txn(ctx).If(first.IsOwner(), second.IsOwner()).Then(puts...).Commit()
		check(err)
		if !written.Succeeded {
			check(errors.New("a lock was lost"))
		}
		released := make(chan error)
		go func() { released <- second.Unlock(ctx) }()
		return errors.Join(first.Unlock(ctx), <-released)
	})
}

// handoff has contenders of one connection, with a session each, take a lock in turn.
func handoff(length time.Duration) report {
	client := connect(1)[0]
	sessions := make([]*concurrency.Session, *clients)
	for i := range sessions {
		sessions[i] = session(client)
	}
	last := time.Now() // only who has the lock looks at it
	ends := last.Add(length)
	return summary(each(*clients, func(number int, own *load) {
		mutex := concurrency.NewMutex(sessions[number], "bench/handoff")
		for time.Now().Before(ends) {
			check(mutex.Lock(context.Background()))
			own.done(last, nil)
			last = time.Now()
			check(mutex.Unlock(context.Background()))
		}
	}))
}

// watch has watchers of one connection see puts of the same connection; an operation is an event that one of them sees.
func watch(time.Duration) report {
	client := connect(1)[0]
	sent := make([]int64, *total)
	var ready, seen sync.WaitGroup
	var first load
	for number := 0; number < *clients; number++ {
		ready.Add(1)
		seen.Add(1)
		var own *load
		if number == 0 {
			own = &first
		}
		events := client.Watch(context.Background(), watchPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		go follow(events, sent, own, &ready, &seen)
	}
	ready.Wait()
	time.AfterFunc(watchGiveUp, func() { check(fmt.Errorf("not all events were seen after %s", watchGiveUp)) })
	next := int64(-1)
	_, spent := each(watchPutters, func(int, *load) {
		for at := atomic.AddInt64(&next, 1); at < int64(*total); at = atomic.AddInt64(&next, 1) {
			atomic.StoreInt64(&sent[at], time.Now().UnixNano())
			_, err := client.Put(context.Background(), watchPrefix+strconv.FormatInt(at, 10), "v")
			check(err)
		}
	})
	began := time.Now()
	seen.Wait()
	spent.took += time.Since(began)
	result := summary([]load{first}, spent)
	result.Operations = *total * *clients
	result.OpsPerS = float64(result.Operations) / result.Seconds
	return result
}

// follow counts events until it has seen all; one of the watchers notes how old they are, for all.
func follow(events clientv3.WatchChan, sent []int64, own *load, ready, seen *sync.WaitGroup) {
	defer seen.Done()
	count := 0
	for batch := range events {
		check(batch.Err())
		if batch.Created {
			ready.Done()
			continue
		}
		count += len(batch.Events)
		for _, event := range batch.Events {
			if own == nil {
				break
			}
			at, err := strconv.Atoi(string(event.Kv.Key[len(watchPrefix):]))
			check(err)
			own.done(time.Unix(0, atomic.LoadInt64(&sent[at])), nil)
		}
		if count == len(sent) {
			return
		}
	}
}

// idleClients keeps connections with a session and a watch each. It says when they are idle, and when they leave.
func idleClients(length time.Duration) report {
	nodes := strings.Split(*endpoints, ",")
	sessions := make([]*concurrency.Session, *conns)
	began, renewal := time.Now(), lockTTL*time.Second/3
	each(*conns, func(number int, _ *load) {
		// Real clients do not renew all at the same moment.
		time.Sleep(time.Until(began.Add(renewal * time.Duration(number) / time.Duration(*conns))))
		client := open(nodes[number%len(nodes)])
		sessions[number] = session(client)
		created := <-client.Watch(context.Background(), key(number), clientv3.WithCreatedNotify())
		check(created.Err())
	})
	time.Sleep(idleSettle)
	fmt.Println("ready")
	time.Sleep(length)
	fmt.Println("done")
	time.Sleep(idleSettle)
	return summary(each(*conns, func(number int, own *load) {
		select {
		case <-sessions[number].Done():
			own.done(time.Now(), errors.New("the session was lost"))
		default:
			own.done(time.Now(), sessions[number].Close())
		}
	}))
}
