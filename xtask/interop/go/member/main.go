// A franz-go member of a consumer or share group. python/member.py describes its output.
//
// usage: member consumer|share ADDRESS GROUP TOPIC
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

func report(event string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(ctx context.Context, client *kgo.Client, topics map[string][]int32) {
		if event == "revoked" {
			_ = client.CommitUncommittedOffsets(ctx)
		}
		for _, partitions := range topics {
			for _, partition := range partitions {
				fmt.Println(event, partition)
			}
		}
	}
}

func main() {
	isShare, address, group, topic := os.Args[1] == "share", os.Args[2], os.Args[3], os.Args[4]
	options := []kgo.Opt{kgo.SeedBrokers(strings.Split(address, ",")...), kgo.ConsumeTopics(topic)}
	if isShare {
		options = append(options, kgo.ShareGroup(group))
	} else {
		options = append(options, kgo.ConsumerGroup(group), kgo.ServerSideBalancer(),
			kgo.OnPartitionsAssigned(report("assigned")), kgo.OnPartitionsRevoked(report("revoked")),
			kgo.OnPartitionsLost(report("lost")))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(it *kgo.Record) {
			value := string(it.Value)
			fmt.Println("record", value, it.DeliveryCount())
			switch {
			case !isShare:
			case strings.HasPrefix(value, "poison"), strings.HasPrefix(value, "release") && it.DeliveryCount() == 1:
				it.Ack(kgo.AckRelease)
			case strings.HasPrefix(value, "reject"):
				it.Ack(kgo.AckReject)
			default:
				it.Ack(kgo.AckAccept)
			}
		})
		if isShare {
			_ = client.FlushAcks(ctx)
		} else {
			_ = client.CommitUncommittedOffsets(ctx)
		}
	}
}
