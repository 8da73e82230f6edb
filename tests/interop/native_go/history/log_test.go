package history

import (
	"context"
	"fmt"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
)

func TestLogKeepsItsOrderThroughFailovers(t *testing.T) {
	const count, format = 60_000, "%200d"
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := startCluster(t)
	leader := c.leader()
	client, _ := c.connect(time.Minute)
	log := client.Log("orders")
	producer, err := log.NewProducer(ctx, holdfast.ProducerOptions{})
	if err != nil {
		t.Fatal(err)
	}

	reader, read := log.NewReader(holdfast.FromBeginning()), make(chan error, 1)
	go func() {
		next := 0
		for message, err := range reader.Messages(ctx) {
			if err == nil && string(message.Value) != fmt.Sprintf(format, next) {
				err = fmt.Errorf("message %d is %q", next, message.Value)
			}
			if next++; err != nil || next == count {
				defer func() { read <- err }()
				return
			}
		}
	}()

	// The producer has batches in flight at each failover, because nothing waits for them.
	for i := range count {
		switch i {
		case count / 4:
			c.kill(leader)
		case count / 2:
			c.start(leader)
			leader = c.leader()
		case count / 4 * 3:
			leader.cutFromNodes.Store(true)
		}
		if _, err := producer.Send(ctx, fmt.Appendf(nil, format, i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := producer.Close(ctx); err != nil {
		t.Fatal(err)
	}
	if err := <-read; err != nil {
		t.Fatal(err)
	}
	if rest, err := reader.TryNext(ctx); len(rest) > 0 || err != nil {
		t.Errorf("%d further messages follow: %v", len(rest), err)
	}
}
