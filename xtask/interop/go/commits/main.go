// The client of the benchmark's transaction rows. Each producer repeatedly commits a transaction
// with one 100-byte record. Prints the commits per second, and the median and the 99th percentile
// of a transaction's duration in milliseconds.
//
// usage: commits ADDRESS TOPIC PRODUCERS DURATION
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func commit(client *kgo.Client) time.Duration {
	ctx, start := context.Background(), time.Now()
	check(client.BeginTransaction())
	check(client.ProduceSync(ctx, kgo.SliceRecord(make([]byte, 100))).FirstErr())
	check(client.EndTransaction(ctx, kgo.TryCommit))
	return time.Since(start)
}

func main() {
	producers, err := strconv.Atoi(os.Args[3])
	check(err)
	duration, err := time.ParseDuration(os.Args[4])
	check(err)
	clients := make([]*kgo.Client, producers)
	var group sync.WaitGroup
	for index := range clients {
		clients[index], err = kgo.NewClient(
			kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.DefaultProduceTopic(os.Args[2]),
			kgo.TransactionalID(fmt.Sprint("bench-", index)), kgo.ProducerLinger(0),
			kgo.ProducerBatchCompression(kgo.NoCompression()))
		check(err)
		group.Go(func() { commit(clients[index]) })
	}
	group.Wait()
	durations, start := make([][]time.Duration, producers), time.Now()
	for index, client := range clients {
		group.Go(func() {
			for time.Since(start) < duration {
				durations[index] = append(durations[index], commit(client))
			}
		})
	}
	group.Wait()
	elapsed, all := time.Since(start), slices.Concat(durations...)
	slices.Sort(all)
	percentile := func(n int) float64 { return all[len(all)*n/100].Seconds() * 1000 }
	fmt.Println(float64(len(all))/elapsed.Seconds(), percentile(50), percentile(99))
}
