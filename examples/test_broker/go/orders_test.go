package orders

import (
	"encoding/json"
	"os"
	"os/exec"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func startBroker(t *testing.T) string {
	broker := exec.Command("kafkalite", "serve", ":memory:", "--port", "0")
	broker.Stderr = os.Stderr
	stdout, _ := broker.StdoutPipe()
	if err := broker.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { broker.Process.Signal(os.Interrupt); broker.Wait() })
	var ready struct{ Bootstrap string }
	if err := json.NewDecoder(stdout).Decode(&ready); err != nil {
		t.Fatal("the broker did not start: ", err)
	}
	return ready.Bootstrap
}

func TestAnOrderArrives(t *testing.T) {
	client, err := kgo.NewClient(kgo.SeedBrokers(startBroker(t)), kgo.AllowAutoTopicCreation())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("tea")}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	client.AddConsumeTopics("orders")
	if records := client.PollFetches(t.Context()).Records(); len(records) != 1 || string(records[0].Value) != "tea" {
		t.Fatalf("got %v", records)
	}
}
