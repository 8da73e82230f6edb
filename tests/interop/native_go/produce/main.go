// Command produce measures the Go client's producer with one call of Send per message, and prints
// the messages per second.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"
	"time"

	"holdfast.invalid/holdfast"
)

// valueCount is the number of distinct messages, which are slices of one random pool.
const valueCount = 4096

var (
	endpoints    = flag.String("endpoints", "127.0.0.1:7400", "addresses of the nodes, separated by commas")
	logName      = flag.String("log", "load", "name of the log")
	messages     = flag.Int("messages", 1_000_000, "number of timed messages")
	messageBytes = flag.Int("bytes", 256, "size of a message")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(context.Background()); err != nil {
		log.Fatal("produce: ", err)
	}
}

func run(ctx context.Context) error {
	if *messages < 1 || *messageBytes < 0 {
		return errors.New("-messages must be at least 1, and -bytes at least 0")
	}
	client, err := holdfast.New(holdfast.Config{Endpoints: strings.Split(*endpoints, ",")})
	if err != nil {
		return err
	}
	defer client.Close()
	producer, err := client.Log(*logName).NewProducer(ctx, holdfast.ProducerOptions{})
	if err != nil {
		return err
	}
	pool := make([]byte, valueCount**messageBytes)
	rand.Read(pool)
	if err := produce(ctx, producer, pool, 1); err != nil {
		return err
	}
	started := time.Now()
	if err := produce(ctx, producer, pool, *messages); err != nil {
		return err
	}
	fmt.Printf("%.0f\n", float64(*messages)/time.Since(started).Seconds())
	return producer.Close(ctx)
}

// produce sends count messages, and waits until they are stored.
func produce(ctx context.Context, producer *holdfast.Producer, pool []byte, count int) error {
	size := len(pool) / valueCount
	for i := range count {
		if _, err := producer.Send(ctx, pool[i%valueCount*size:][:size]); err != nil {
			return err
		}
	}
	return producer.Flush(ctx)
}
