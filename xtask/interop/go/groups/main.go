// The client of the benchmark's group rows.
//
// usage: groups fill|share|rebalance ADDRESS TOPIC MEMBERS DURATION
//
// "fill" writes a backlog of 100-byte records. "share" prints how many of them a share group accepts
// per second. "rebalance" prints the mean milliseconds from the start of one more member until its
// consumer group is stable.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The share group reads this backlog again and again, each time under a new name.
const backlog = 4_000_000

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(os.Args[2]))...))
}

func awaitStable(admin *kgo.Client, group string, members int) {
	for {
		request := kmsg.NewPtrConsumerGroupDescribeRequest()
		request.Groups = []string{group}
		response, err := request.RequestWith(ctx, admin)
		if err == nil && len(response.Groups) == 1 && response.Groups[0].State == "Stable" && len(response.Groups[0].Members) == members {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func rebalance(topic string, members int, duration time.Duration) float64 {
	admin, group := connect(), fmt.Sprint("rebalance-", os.Getpid())
	join := func() *kgo.Client {
		return connect(kgo.ConsumerGroup(group), kgo.ServerSideBalancer(), kgo.ConsumeTopics(topic))
	}
	for range members {
		defer join().Close()
	}
	awaitStable(admin, group, members)
	var total time.Duration
	joins := 0
	for ; total < duration; joins++ {
		// The members' heartbeats have fixed phases.
		time.Sleep(rand.N(5 * time.Second))
		start := time.Now()
		defer join().Close()
		awaitStable(admin, group, members+joins+1)
		total += time.Since(start)
	}
	return total.Seconds() * 1000 / float64(joins)
}

func fill(topic string) {
	producer := connect(kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerBatchMaxBytes(16384), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	defer producer.Close()
	for range backlog {
		producer.Produce(ctx, kgo.SliceRecord(make([]byte, 100)), func(it *kgo.Record, err error) { must(it, err) })
	}
	must(0, producer.Flush(ctx))
}

// drain returns the time in which a new group accepts the second to ninth tenth of the backlog.
func drain(admin *kgo.Client, topic, group string, members int) time.Duration {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: 32, ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: kmsg.StringPtr("earliest")}}}}
	must(request.RequestWith(ctx, admin))
	var accepted atomic.Int64
	for range members {
		client := connect(kgo.ShareGroup(group), kgo.ConsumeTopics(topic), kgo.ShareMaxRecords(500))
		defer client.Close()
		go func() {
			for fetches := client.PollFetches(ctx); !fetches.IsClientClosed(); fetches = client.PollFetches(ctx) {
				client.MarkAcks(kgo.AckAccept, fetches.Records()...)
				accepted.Add(int64(fetches.NumRecords()))
			}
		}()
	}
	await := func(count int64) time.Time {
		for accepted.Load() < count {
			time.Sleep(time.Millisecond)
		}
		return time.Now()
	}
	start := await(backlog / 10)
	return await(backlog / 10 * 9).Sub(start)
}

func share(topic string, members int, duration time.Duration) float64 {
	admin, rounds, total := connect(), 0, time.Duration(0)
	for ; total < duration; rounds++ {
		total += drain(admin, topic, fmt.Sprint("share-", os.Getpid(), "-", rounds), members)
	}
	return float64(rounds) * backlog * 0.8 / total.Seconds()
}

func main() {
	topic, members, duration := os.Args[3], must(strconv.Atoi(os.Args[4])), must(time.ParseDuration(os.Args[5]))
	switch os.Args[1] {
	case "fill":
		fill(topic)
	case "share":
		fmt.Println(share(topic, members, duration))
	default:
		fmt.Println(rebalance(topic, members, duration))
	}
}
