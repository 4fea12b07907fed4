// The operations of the client table, with sarama.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/IBM/sarama"
)

func try[T any](found T, err error) T {
	if err != nil {
		panic(err)
	}
	return found
}

func settings() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Producer.Return.Successes = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Idempotent = true
	config.Net.MaxOpenRequests = 1
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	return config
}

func produce(brokers []string, topic, codec string) {
	config := settings()
	try(0, config.Producer.Compression.UnmarshalText([]byte(codec)))
	producer := try(sarama.NewSyncProducer(brokers, config))
	defer producer.Close()
	var messages []*sarama.ProducerMessage
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		messages = append(messages, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(lines.Text())})
	}
	try(0, producer.SendMessages(messages))
}

type handler func(sarama.ConsumerGroupSession, *sarama.ConsumerMessage)

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }
func (handle handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		handle(session, message)
	}
	return nil
}

func consume(brokers []string, topics, group string, handle handler) {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	member := try(sarama.NewConsumerGroup(brokers, group, settings()))
	defer member.Close()
	for running.Err() == nil {
		if err := member.Consume(running, strings.Split(topics, "|"), handle); running.Err() == nil {
			try(0, err)
		}
	}
}

func transact(brokers []string, topic, output string) {
	config := settings()
	config.Producer.Transaction.ID = output
	producer := try(sarama.NewSyncProducer(brokers, config))
	defer producer.Close()
	consume(brokers, topic, output, func(_ sarama.ConsumerGroupSession, message *sarama.ConsumerMessage) {
		for _, end := range []func() error{producer.AbortTxn, producer.CommitTxn} {
			try(0, producer.BeginTxn())
			_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: output, Value: sarama.ByteEncoder(message.Value)})
			try(0, err)
			try(0, producer.AddMessageToTxn(message, output, nil))
			try(0, end())
		}
	})
}

func administrate(brokers []string, work, topic string) {
	admin := try(sarama.NewClusterAdmin(brokers, settings()))
	defer admin.Close()
	switch work {
	case "create":
		try(0, admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 3, ReplicationFactor: 1}, false))
	case "describe":
		try(admin.ListPartitionReassignments(topic, []int32{0}))
		fmt.Println("PartitionCount:", try(admin.ListTopics())[topic].NumPartitions)
	case "delete":
		try(0, admin.DeleteTopic(topic))
	}
}

func main() {
	work, brokers, topic := os.Args[1], []string{os.Args[2]}, os.Args[3]
	switch work {
	case "produce":
		produce(brokers, topic, os.Args[4])
	case "consume":
		consume(brokers, topic, os.Args[4], func(session sarama.ConsumerGroupSession, message *sarama.ConsumerMessage) {
			fmt.Println(string(message.Value))
			session.MarkMessage(message, "")
		})
	case "transact":
		transact(brokers, topic, os.Args[4])
	default:
		administrate(brokers, work, topic)
	}
}
