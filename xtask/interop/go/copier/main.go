// Copies a topic exactly once with franz-go, partition by partition. It aborts every fifth
// transaction. It exits on any error, and resumes when started again.
//
// usage: copier ADDRESS INPUT OUTPUT ID
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	address, input, output, id := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(address, ",")...), kgo.TransactionalID(id),
		kgo.ConsumerGroup(output), kgo.InstanceID(id), kgo.ConsumeTopics(input),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(100*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	check(err)
	ctx := context.Background()
	// This aborts the previous instance's transaction, whose pending offsets block the consumer.
	_, _, err = session.Client().ProducerID(ctx)
	check(err)
	for number := 1; ; number++ {
		fetches := session.PollRecords(ctx, 100)
		check(fetches.Err())
		check(session.Begin())
		var copies []*kgo.Record
		fetches.EachRecord(func(it *kgo.Record) {
			copies = append(copies, &kgo.Record{Topic: output, Partition: it.Partition, Key: it.Key, Value: it.Value})
		})
		check(session.ProduceSync(ctx, copies...).FirstErr())
		time.Sleep(20 * time.Millisecond)
		_, err := session.End(ctx, kgo.TransactionEndTry(number%5 != 0))
		check(err)
	}
}
