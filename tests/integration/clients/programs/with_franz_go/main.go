// The works of a client, done with franz-go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

func try[T any](found T, err error) T {
	if err != nil {
		panic(err)
	}
	return found
}

func client(bootstrap string, options ...kgo.Opt) *kgo.Client {
	return try(kgo.NewClient(append(options, kgo.SeedBrokers(bootstrap))...))
}

func produce(bootstrap, topic, codec string) {
	producer := client(bootstrap, kgo.AllowAutoTopicCreation(), kgo.ProducerBatchCompression(codecs[codec]))
	defer producer.Close()
	var records []*kgo.Record
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		records = append(records, &kgo.Record{Topic: topic, Value: []byte(lines.Text())})
	}
	try(0, producer.ProduceSync(context.Background(), records...).FirstErr())
}

func consume(bootstrap, topics, group string, options ...kgo.Opt) {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	start := kgo.ConsumeResetOffset(kgo.NewOffset().AtStart())
	options = append(options, kgo.ConsumerGroup(group), kgo.ConsumeTopics(strings.Split(topics, "|")...), start)
	consumer := client(bootstrap, options...)
	defer consumer.Close()
	for running.Err() == nil {
		consumer.PollFetches(running).EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
	}
	try(0, consumer.CommitUncommittedOffsets(context.Background()))
}

func transact(bootstrap, topic, output string) {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	session := try(kgo.NewGroupTransactSession(
		kgo.SeedBrokers(bootstrap), kgo.TransactionalID(output), kgo.ConsumerGroup(output), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RequireStableFetchOffsets(), kgo.AllowAutoTopicCreation(),
	))
	defer session.Close()
	for isCommit := false; running.Err() == nil; {
		found := session.PollRecords(running, 10).Records()
		if len(found) == 0 {
			continue
		}
		try(0, session.Begin())
		for _, record := range found {
			session.Produce(context.Background(), &kgo.Record{Topic: output, Value: record.Value}, nil)
		}
		try(0, session.Client().Flush(context.Background()))
		try(session.End(context.Background(), kgo.TransactionEndTry(isCommit)))
		isCommit = !isCommit // an abort goes back to the committed offsets
	}
}

func main() {
	work, bootstrap, topic := os.Args[1], os.Args[2], os.Args[3]
	switch work {
	case "produce":
		produce(bootstrap, topic, os.Args[4])
		return
	case "consume":
		consume(bootstrap, topic, os.Args[4])
		return
	case "join":
		consume(bootstrap, topic, os.Args[4], kgo.ServerSideBalancer())
		return
	case "transact":
		transact(bootstrap, topic, os.Args[4])
		return
	}
	admin := kadm.NewClient(client(bootstrap))
	defer admin.Close()
	switch work {
	case "create":
		try(admin.CreateTopic(context.Background(), 3, 1, nil, topic))
	case "describe":
		fmt.Println("PartitionCount:", len(try(admin.ListTopics(context.Background(), topic))[topic].Partitions))
	case "delete":
		try(admin.DeleteTopic(context.Background(), topic))
	}
}
