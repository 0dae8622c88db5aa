// Command invoices turns each order into one invoice with franz-go's transactions, and checks the result. It has no mistaken form.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	name       = "invoices"
	output     = name + "-out"
	partitions = 3
	records    = 60
	end        = "end"
	work       = 30 * time.Millisecond
)

func main() {
	ctx := context.Background()
	client, err := kgo.NewClient(options()...)
	must(err)
	defer client.Close()

	var orders []*kgo.Record
	for number := range records {
		orders = append(orders, &kgo.Record{Topic: name, Partition: int32(number % partitions), Value: []byte(strconv.Itoa(number))})
	}
	must(client.ProduceSync(ctx, orders...).FirstErr())

	writeInvoices(ctx)

	counts := countInvoices(ctx, client)
	for number := range records {
		if count := counts[strconv.Itoa(number)]; count != 1 {
			log.Fatalf("order %d has %d invoices", number, count)
		}
	}
	fmt.Println(name + ": passed")
}

func options(more ...kgo.Opt) []kgo.Opt {
	return append(more,
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BOOTSTRAP_SERVERS"), ",")...),
		kgo.ClientID(name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		// By default, each change of a leader would add up to five seconds to the run.
		kgo.MetadataMinAge(250*time.Millisecond),
		kgo.FetchMaxWait(500*time.Millisecond),
	)
}

func writeInvoices(ctx context.Context) {
	session, err := kgo.NewGroupTransactSession(options(
		kgo.TransactionalID(name),
		kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(name),
		kgo.HeartbeatInterval(300*time.Millisecond),
		kgo.SessionTimeout(10*time.Second),
	)...)
	must(err)
	defer session.Close()

	invoiced := map[string]bool{}
	for len(invoiced) < records {
		orders := session.PollRecords(ctx, 3).Records()
		must(session.Begin())
		produced := kgo.AbortingFirstErrPromise(session.Client())
		for _, order := range orders {
			session.Produce(ctx, &kgo.Record{Topic: output, Partition: order.Partition, Value: order.Value}, produced.Promise())
			time.Sleep(work)
		}

		// After an error or a rebalance, the session aborts and rewinds to the committed offsets.
		isCommitted, err := session.End(ctx, produced.Err() == nil)
		must(err)
		if isCommitted {
			for _, order := range orders {
				invoiced[string(order.Value)] = true
			}
		}
	}
}

// countInvoices appends a last record to each partition, and reads up to it. End offsets could lag behind the last commit.
func countInvoices(ctx context.Context, client *kgo.Client) map[string]int {
	for partition := range int32(partitions) {
		must(client.ProduceSync(ctx, &kgo.Record{Topic: output, Partition: partition, Value: []byte(end)}).FirstErr())
	}

	client.AddConsumeTopics(output)
	counts := map[string]int{}
	for counts[end] < partitions {
		for _, invoice := range client.PollFetches(ctx).Records() {
			counts[string(invoice.Value)]++
		}
	}
	return counts
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
