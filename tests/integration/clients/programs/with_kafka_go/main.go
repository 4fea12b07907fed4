// The operations of the client table, with kafka-go. `fetch` prints partition 0 with Client.Fetch.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/segmentio/kafka-go"
)

var background = context.Background()

func try[T any](found T, err error) T {
	if err != nil {
		panic(err)
	}
	return found
}

func produce(bootstrap, topic, codec string) {
	writer := &kafka.Writer{
		Addr: kafka.TCP(bootstrap), Topic: topic, RequiredAcks: kafka.RequireAll, BatchTimeout: 10 * time.Millisecond,
	}
	try(0, writer.Compression.UnmarshalText([]byte(codec)))
	defer writer.Close()
	var messages []kafka.Message
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		messages = append(messages, kafka.Message{Value: []byte(lines.Text())})
	}
	try(0, writer.WriteMessages(background, messages...))
}

func consume(bootstrap, topics, group string) {
	running, stop := signal.NotifyContext(background, syscall.SIGTERM)
	defer stop()
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: []string{bootstrap}, GroupID: group, GroupTopics: strings.Split(topics, "|"), MaxWait: time.Second,
	})
	defer reader.Close()
	for {
		message, err := reader.FetchMessage(running)
		if err != nil && running.Err() != nil {
			return
		}
		fmt.Println(string(try(message, err).Value))
		if err := reader.CommitMessages(background, message); err != nil { // during a rebalance
			fmt.Fprintln(os.Stderr, err)
		}
	}
}

func fetch(client *kafka.Client, topic string) {
	request := &kafka.FetchRequest{Topic: topic, Offset: kafka.FirstOffset, MinBytes: 1, MaxBytes: 1 << 20}
	response := try(client.Fetch(background, request))
	try(0, response.Error)
	for {
		record, err := response.Records.ReadRecord()
		if err == io.EOF {
			return
		}
		fmt.Println(string(try(kafka.ReadAll(try(record, err).Value))))
	}
}

func main() {
	work, bootstrap, topic := os.Args[1], os.Args[2], os.Args[3]
	client := &kafka.Client{Addr: kafka.TCP(bootstrap)}
	switch work {
	case "produce":
		produce(bootstrap, topic, os.Args[4])
	case "consume":
		consume(bootstrap, topic, os.Args[4])
	case "fetch":
		fetch(client, topic)
	case "create":
		topics := []kafka.TopicConfig{{Topic: topic, NumPartitions: 3, ReplicationFactor: 1}}
		try(0, try(client.CreateTopics(background, &kafka.CreateTopicsRequest{Topics: topics})).Errors[topic])
	case "describe":
		response := try(client.Metadata(background, &kafka.MetadataRequest{Topics: []string{topic}}))
		fmt.Println("PartitionCount:", len(response.Topics[0].Partitions))
	case "delete":
		try(0, try(client.DeleteTopics(background, &kafka.DeleteTopicsRequest{Topics: []string{topic}})).Errors[topic])
	}
}
