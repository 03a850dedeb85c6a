// Exercises etcd's Go client and its helper libraries against one member, and prints the results.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/clientv3/leasing"
	"go.etcd.io/etcd/clientv3/mirror"
	"go.etcd.io/etcd/clientv3/namespace"
)

var ctx context.Context

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func keys(client *clientv3.Client) {
	for _, key := range []string{"k/b", "k/a", "k/c", "k/a"} {
		put := must(client.Put(ctx, key, "of "+key, clientv3.WithPrevKV()))
		fmt.Println("put", put.Header.Revision, put.PrevKv)
	}
	last := must(client.Get(ctx, "k/", clientv3.WithLastRev()...))
	fmt.Println("last changed", last.Kvs, last.More, last.Count)
	txn := must(client.Txn(ctx).If(clientv3.Compare(clientv3.Version("k/a"), "=", 2)).
		Then(clientv3.OpDelete("k/b"), clientv3.OpGet("k/", clientv3.WithPrefix())).Commit())
	fmt.Println("txn", txn.Succeeded, txn.Responses[1].GetResponseRange().Kvs)
	fmt.Println("namespace", must(namespace.NewKV(client, "k/").Get(ctx, "c")).Kvs)
}

func watches(client *clientv3.Client) {
	within, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	past := client.Watch(within, "k/", clientv3.WithPrefix(), clientv3.WithRev(2), clientv3.WithPrevKV())
	for seen := 0; seen < 5; {
		answer := <-past
		check(answer.Err())
		for _, event := range answer.Events {
			fmt.Println("event", event.Type, event.Kv, event.PrevKv)
			seen++
		}
	}
	check(client.RequestProgress(within))
	progress := <-past
	fmt.Println("progress", progress.IsProgressNotify(), progress.Header.Revision)
	must(client.Compact(ctx, 4, clientv3.WithCompactPhysical()))
	late := <-client.Watch(within, "k/a", clientv3.WithRev(2))
	fmt.Println("compacted", late.Canceled, late.CompactRevision, late.Err())

	syncer := mirror.NewSyncer(client, "k/", 0)
	base, failed := syncer.SyncBase(within)
	for page := range base {
		fmt.Println("mirror", page.Kvs)
	}
	check(<-failed)
	must(client.Put(ctx, "k/d", "later"))
	fmt.Println("mirror update", (<-syncer.SyncUpdates(within)).Events[0].Kv)
}

func leases(client *clientv3.Client) {
	kept, left := must(client.Grant(ctx, 3)), must(client.Grant(ctx, 4))
	must(client.Put(ctx, "l/kept", "", clientv3.WithLease(kept.ID)))
	must(client.Put(ctx, "l/left", "", clientv3.WithLease(left.ID)))
	within, cancel := context.WithCancel(ctx)
	defer cancel()
	fmt.Println("renewed", (<-must(client.KeepAlive(within, kept.ID))).TTL)
	ends := client.Watch(within, "l/", clientv3.WithPrefix(), clientv3.WithFilterPut())
	fmt.Println("expired", (<-ends).Events[0].Kv)
	alive := must(client.TimeToLive(ctx, kept.ID, clientv3.WithAttachedKeys()))
	fmt.Printf("alive %d %q of %d\n", alive.GrantedTTL, alive.Keys, len(must(client.Leases(ctx)).Leases))
	must(client.Revoke(ctx, kept.ID))
	fmt.Println("revoked", (<-ends).Events[0].Kv)
	_, err := client.KeepAliveOnce(ctx, left.ID)
	fmt.Println("too late", err)
}

func number(text string) int {
	parsed, _ := strconv.Atoi(text) // A missing key counts as zero.
	return parsed
}

// Four sessions count to 80 under a lock, and again with software transactions.
func counters(client *clientv3.Client) {
	var all sync.WaitGroup
	must(client.Put(ctx, "locked", "0"))
	for worker := 0; worker < 4; worker++ {
		all.Add(1)
		go func() {
			defer all.Done()
			session := must(concurrency.NewSession(client))
			defer session.Close()
			mutex := concurrency.NewMutex(session, "mutex")
			for step := 0; step < 20; step++ {
				check(mutex.Lock(ctx))
				count := number(string(must(client.Get(ctx, "locked")).Kvs[0].Value))
				must(client.Put(ctx, "locked", strconv.Itoa(count+1)))
				check(mutex.Unlock(ctx))
				must(concurrency.NewSTM(client, func(stm concurrency.STM) error {
					stm.Put("stm", strconv.Itoa(number(stm.Get("stm"))+1))
					return nil
				}))
			}
		}()
	}
	all.Wait()
	for _, key := range []string{"locked", "stm"} {
		fmt.Println(key, string(must(client.Get(ctx, key)).Kvs[0].Value))
	}
}

func election(client *clientv3.Client) {
	first, second := must(concurrency.NewSession(client)), must(concurrency.NewSession(client))
	defer second.Close()
	leader, rival := concurrency.NewElection(first, "election"), concurrency.NewElection(second, "election")
	check(leader.Campaign(ctx, "first"))
	won := make(chan error)
	go func() { won <- rival.Campaign(ctx, "second") }()
	check(leader.Proclaim(ctx, "still first"))
	fmt.Println("leads", string(must(leader.Leader(ctx)).Kvs[0].Value))
	check(first.Close())
	check(<-won)
	fmt.Println("leads", string(must(leader.Leader(ctx)).Kvs[0].Value))
}

// A cached key is invalidated when another client writes it.
func cache(client *clientv3.Client) {
	reader, closeReader, err := leasing.NewKV(client, "leasing/")
	check(err)
	defer closeReader()
	writer, closeWriter, err := leasing.NewKV(client, "leasing/")
	check(err)
	defer closeWriter()
	for _, value := range []string{"one", "two"} {
		must(writer.Put(ctx, "cached", value))
		fmt.Println("cached", string(must(reader.Get(ctx, "cached")).Kvs[0].Value))
	}
}

func maintenance(client *clientv3.Client) {
	must(client.Defragment(ctx, client.Endpoints()[0]))
	fmt.Println("alarms", must(client.AlarmList(ctx)).Alarms)
	snapshot := must(client.Snapshot(ctx))
	defer snapshot.Close()
	fmt.Println("bytes of the snapshot's digest", must(io.Copy(io.Discard, snapshot))%512)
}

func main() {
	var cancel context.CancelFunc
	ctx, cancel = context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:]}))
	defer client.Close()
	for _, walk := range []func(*clientv3.Client){keys, watches, leases, counters, election, cache, maintenance} {
		walk(client)
	}
}
