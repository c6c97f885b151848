// Prints the keys of partition 0 from an offset up to the key "end".
//
// usage: reader kafka-go|sarama ADDRESS TOPIC OFFSET
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func withKafkaGo(brokers []string, topic string, offset int64) func() []byte {
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, Topic: topic, MaxWait: 500 * time.Millisecond})
	if err := reader.SetOffset(offset); err != nil {
		log.Fatal(err)
	}
	return func() []byte { return must(reader.ReadMessage(context.Background())).Key }
}

func withSarama(brokers []string, topic string, offset int64) func() []byte {
	consumer := must(sarama.NewConsumer(brokers, sarama.NewConfig()))
	messages := must(consumer.ConsumePartition(topic, 0, offset)).Messages()
	return func() []byte { return (<-messages).Key }
}

func main() {
	open := withKafkaGo
	if os.Args[1] == "sarama" {
		open = withSarama
	}
	next := open(os.Args[2:3], os.Args[3], must(strconv.ParseInt(os.Args[4], 10, 64)))
	for key := ""; key != "end"; {
		key = string(next())
		fmt.Println(key)
	}
}
