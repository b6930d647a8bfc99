package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

// How long each step may take once the traffic has been told to end.
const endTimeout = 30 * time.Second

var kinds = map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}

// record runs traffic until the standard input ends. A line on that input says that the fault is over.
func record(logger *zap.Logger, directory, kindName string, endpoints []string) error {
	kind, isKnown := kinds[kindName]
	if !isKnown {
		return fmt.Errorf("no traffic is called %q: use etcd or kubernetes", kindName)
	}
	// With etcd's 200 ms, most calls would fail on a busy machine, and a failed call proves little.
	traffic.RequestTimeout = time.Second
	ids := identity.NewIDProvider()
	began := time.Now()
	callers := client.NewSet(ids, began)
	watchers := client.NewSet(ids, began)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if err := traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, callers); err != nil {
		return err
	}

	lastRevision := make(chan int64, 1)
	watched := make(chan error, 1)
	go func() {
		watched <- client.CollectClusterWatchEvents(context.Background(), client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	}()
	var loops sync.WaitGroup
	finish := make(chan struct{})
	if err := startLoops(ctx, logger, &loops, finish, kind, endpoints, callers); err != nil {
		return err
	}

	// From here on, an error must not keep the history from being saved, because the history may explain the error.
	var problems []error
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		problems = append(problems, writeJSON(filepath.Join(directory, faultEndName), time.Since(began)))
	}
	close(finish)
	time.AfterFunc(endTimeout, cancel) // etcd's compactions have no deadline of their own
	loops.Wait()
	problems = append(problems, putLastKey(endpoints, callers))
	calls := callers.Reports()
	lastRevision <- report.OperationsMaxRevision(calls)
	select {
	case err := <-watched:
		problems = append(problems, err)
	case <-time.After(endTimeout):
		problems = append(problems, errors.New("the watch of some member did not reach the last revision"))
	}

	detail := report.TrafficDetail{ExpectUniqueRevision: kind.ExpectUniqueRevision()}
	saved, err := report.NewTestReport(logger, filepath.Join(directory, historyName), nil, &detail)
	if err != nil {
		return err
	}
	saved.SetClientReports(slices.Concat(calls, watchers.Reports()))
	return errors.Join(append(problems, saved.SaveEtcdData())...)
}

// startLoops starts etcd's clients that read and write, that watch, and that compact.
func startLoops(
	ctx context.Context, logger *zap.Logger, loops *sync.WaitGroup, finish <-chan struct{},
	kind traffic.Traffic, endpoints []string, callers *client.ClientSet,
) error {
	profile := traffic.KeyValueMedium
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS)
	keys := traffic.NewKeyStore(10, "key")
	objects := traffic.NewKubernetesStorage()
	calling := traffic.RunTrafficLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish,
		IDs: callers.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
	}
	watching := traffic.RunWatchLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish,
		Config: traffic.WatchDefault, Logger: logger,
	}
	compacting := traffic.RunCompactLoopParam{Period: traffic.CompactionDefault.Period, Finish: finish}
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, loops, &profile, endpoints, callers, kind, calling),
		traffic.SimulateWatchTraffic(ctx, loops, &traffic.WatchDefault, endpoints, callers, kind, watching),
		traffic.SimulateCompactionTraffic(ctx, loops, &traffic.CompactionDefault, endpoints, callers, restarting{kind}, compacting),
	)
}

// restarting is traffic whose compactions survive a member that starts again from an earlier revision.
//
// etcd's loop draws a revision between its last compaction and the revision in the status of the first endpoint. A
// status is local, in etcd too, so a new or restarted member may report less than was compacted. The range is then
// empty, and the draw panics. No call is open at that moment, so the history stays complete.
type restarting struct{ traffic.Traffic }

func (r restarting) RunCompactLoop(ctx context.Context, c *client.RecordingClient, param traffic.RunCompactLoopParam) {
	for hasEnded := false; !hasEnded; {
		func() {
			defer func() {
				if cause := recover(); cause != nil && cause != "invalid argument to Int63n" {
					panic(cause)
				}
			}()
			r.Traffic.RunCompactLoop(ctx, c, param)
			hasEnded = true
		}()
	}
}

// putLastKey ends the history with a write that was answered, which the validator requires.
func putLastKey(endpoints []string, callers *client.ClientSet) error {
	caller, err := callers.NewClient(endpoints)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	for attempt := 0; ; attempt++ {
		// The validator tells unanswered writes apart by their values.
		if _, err = caller.Put(ctx, "last", fmt.Sprint(attempt)); err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("the last write failed: %w", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
