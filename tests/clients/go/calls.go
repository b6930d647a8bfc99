package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

func keys(ctx context.Context, client *clientv3.Client) {
	_, err := client.Delete(ctx, "", clientv3.WithPrefix())
	must(err)
	first, err := client.Put(ctx, "keys/a", "1")
	must(err)
	for _, key := range []string{"keys/b", "keys/c"} {
		_, err = client.Put(ctx, key, "1")
		must(err)
	}
	changed, err := client.Put(ctx, "keys/a", "2", clientv3.WithPrevKV())
	must(err)
	check(string(changed.PrevKv.Value) == "1", "a put returns the pair before", changed)
	found, err := client.Get(ctx, "keys/", clientv3.WithPrefix(), clientv3.WithLimit(2),
		clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend))
	must(err)
	check(len(found.Kvs) == 2 && found.More && found.Count == 3 && string(found.Kvs[0].Key) == "keys/c",
		"a range is sorted and cut", found)
	old, err := client.Get(ctx, "keys/a", clientv3.WithRev(first.Header.Revision))
	must(err)
	check(string(old.Kvs[0].Value) == "1", "the past is read", old)
	_, err = client.Get(ctx, "keys/a", clientv3.WithRev(1<<40))
	check(errors.Is(err, rpctypes.ErrFutureRev), "a future revision is refused", err)
	_, err = client.Compact(ctx, changed.Header.Revision)
	must(err)
	_, err = client.Get(ctx, "keys/a", clientv3.WithRev(first.Header.Revision))
	check(errors.Is(err, rpctypes.ErrCompacted), "a compacted revision is refused", err)
	_, err = client.Put(ctx, "", "")
	check(errors.Is(err, rpctypes.ErrEmptyKey), "a key is needed", err)
	gone, err := client.Delete(ctx, "keys/", clientv3.WithPrefix(), clientv3.WithPrevKV())
	must(err)
	check(gone.Deleted == 3 && len(gone.PrevKvs) == 3, "a prefix is deleted", gone)
}

func streams(ctx context.Context, client *clientv3.Client) {
	const count = 150
	for number := range count {
		_, err := client.Put(ctx, fmt.Sprintf("streams/%03d", number), strings.Repeat("v", 30*number))
		must(err)
	}
	streamed := func(options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
		chunks, err := client.GetStream(ctx, "streams/", options...)
		must(err)
		return clientv3.GetStreamToGetResponse(chunks)
	}
	prefix := clientv3.WithPrefix()
	for _, option := range []clientv3.OpOption{
		prefix, clientv3.WithLimit(25), clientv3.WithKeysOnly(), clientv3.WithCountOnly(),
	} {
		whole, err := client.Get(ctx, "streams/", prefix, option)
		must(err)
		merged, err := streamed(prefix, option)
		must(err)
		check(merged.Count == count && merged.More == whole.More && len(merged.Kvs) == len(whole.Kvs) &&
			merged.Header.Revision == whole.Header.Revision, "a stream ends as a range does", merged.Header, merged.Count)
		for place, pair := range merged.Kvs {
			check(proto.Equal(pair, whole.Kvs[place]) && pair.Version == 1, "a stream has the pairs of a range", pair)
		}
	}
	_, err := streamed(prefix, clientv3.WithRev(1))
	check(errors.Is(err, rpctypes.ErrCompacted), "a stream of a compacted revision is refused", err)
	_, err = client.Delete(ctx, "streams/", prefix)
	must(err)
}

func transactions(ctx context.Context, client *clientv3.Client) {
	create := func() *clientv3.TxnResponse {
		answer, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.CreateRevision("txn"), "=", 0)).
			Then(clientv3.OpPut("txn", "mine")).
			Else(clientv3.OpGet("txn"), clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete("txn")}, nil)).
			Commit()
		must(err)
		return answer
	}
	check(create().Succeeded, "the key is absent")
	other := create()
	check(!other.Succeeded && string(other.Responses[0].GetResponseRange().Kvs[0].Value) == "mine",
		"the key is there", other)
	check(other.Responses[1].GetResponseTxn().Responses[0].GetResponseDeleteRange().Deleted == 1,
		"a nested transaction runs", other)
	put := clientv3.OpPut("txn", "")
	_, err := client.Txn(ctx).Then(put, put).Commit()
	check(errors.Is(err, rpctypes.ErrDuplicateKey), "a key is put once in a transaction", err)
}

func watches(ctx context.Context, client *clientv3.Client) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	first, err := client.Put(ctx, "watches/a", "1")
	must(err)
	_, err = client.Delete(ctx, "watches/a")
	must(err)
	past := client.Watch(ctx, "watches/", clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision),
		clientv3.WithPrevKV(), clientv3.WithFragment())
	var seen []*clientv3.Event
	for len(seen) < 2 {
		answer := <-past
		must(answer.Err())
		seen = append(seen, answer.Events...)
	}
	check(seen[0].IsCreate() && seen[1].Type == clientv3.EventTypeDelete && string(seen[1].PrevKv.Value) == "1",
		"a watch sees the past", seen)
	must(client.RequestProgress(ctx))
	progress := <-past
	check(progress.IsProgressNotify(), "a watch tells its progress", progress)
	_, err = client.Compact(ctx, progress.Header.Revision)
	must(err)
	for err = nil; err == nil; { // another node may learn of it a moment later
		compacted := <-client.Watch(ctx, "watches/", clientv3.WithPrefix(), clientv3.WithRev(1))
		err = compacted.Err()
	}
	check(errors.Is(err, rpctypes.ErrCompacted), "a watch from a compacted revision ends", err)
	cancel()
	for range past {
	}
}

func leases(ctx context.Context, client *clientv3.Client) {
	lease, err := client.Grant(ctx, 30)
	must(err)
	_, err = client.Put(ctx, "leased", "", clientv3.WithLease(lease.ID))
	must(err)
	alive, err := client.KeepAlive(ctx, lease.ID)
	must(err)
	renewed := <-alive
	check(renewed != nil && renewed.TTL == 30, "a lease is kept", renewed)
	once, err := client.KeepAliveOnce(ctx, lease.ID)
	must(err)
	check(once.TTL == 30, "a lease is renewed once", once)
	left, err := client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	must(err)
	check(left.GrantedTTL == 30 && len(left.Keys) == 1, "a lease knows its keys", left)
	_, err = client.Revoke(ctx, lease.ID)
	must(err)
	gone, err := client.Get(ctx, "leased")
	must(err)
	check(gone.Count == 0, "keys go with their lease", gone)
	_, err = client.KeepAliveOnce(ctx, lease.ID)
	check(errors.Is(err, rpctypes.ErrLeaseNotFound), "a revoked lease cannot be renewed", err)
	_, err = client.Put(ctx, "leased", "", clientv3.WithLease(lease.ID))
	check(errors.Is(err, rpctypes.ErrLeaseNotFound), "a revoked lease takes no keys", err)
}

func members(ctx context.Context, client *clientv3.Client) {
	must(client.Sync(ctx))
	list, err := client.MemberList(ctx)
	must(err)
	check(len(client.Endpoints()) == len(list.Members), "members name where clients reach them", client.Endpoints())
	for _, endpoint := range client.Endpoints() {
		status, err := client.Status(ctx, endpoint)
		must(err)
		check(status.Leader != 0 && status.DbSize > 0 && status.Version != "", "a node tells of itself", status)
	}
}
