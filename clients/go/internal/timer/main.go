// Command timer times one feature of logs through the Go client, for the scenario `interfaces` of
// scripts/check-logs. tests/logs/interfaces.py specifies its arguments and its output.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"holdfast.invalid/holdfast"
)

const (
	lastCount = 10
	// scatterLogs is the number of logs over which scatter spreads its messages.
	scatterLogs = 1000
	// scatterBytesMax keeps a transaction of scatter below the default size limit.
	scatterBytesMax = 500 << 10
)

var ctx = context.Background()

type job struct {
	Endpoints, Feature, Source, Target string
	Count, Size                        int

	client *holdfast.Client
	value  []byte
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: timer JOB")
	}
	var j job
	check(json.Unmarshal([]byte(os.Args[1]), &j))
	j.client, j.value = must(holdfast.New(holdfast.Config{Endpoints: strings.Split(j.Endpoints, ",")})), bytes.Repeat([]byte("x"), j.Size)
	must(j.client.Log(j.Target).Status(ctx)) // Connects.
	started := time.Now()
	read := j.run()
	fmt.Println(time.Since(started).Seconds(), read)
	check(j.client.Close())
}

// run returns the number of messages that it has read.
func (j job) run() (read int) {
	source, target := j.client.Log(j.Source), j.client.Log(j.Target)
	switch j.Feature {
	case "append":
		for range j.Count {
			must(target.Append(ctx, j.value))
		}
	case "transaction":
		for range j.Count {
			must(j.client.Txn(ctx, holdfast.OpLogAppend(j.Target, j.value), holdfast.OpLogAppend(j.Target+"-2", j.value)))
		}
	case "producer":
		j.produce(func(p *holdfast.Producer) {
			for range j.Count {
				must(p.Send(ctx, j.value))
			}
		})
	case "keyed-producer":
		j.produce(func(p *holdfast.Producer) {
			message := holdfast.Message{Value: j.value, Headers: []holdfast.Header{{Name: "type", Value: []byte("paid")}}}
			for i := range j.Count {
				message.Key = strconv.AppendInt(message.Key[:0], int64(i), 10)
				must(p.SendMessage(ctx, message))
			}
		})
	case "copy":
		j.produce(func(p *holdfast.Producer) {
			for message, err := range source.Messages(ctx, holdfast.FromBeginning()) {
				must(p.SendMessage(ctx, must(message, err)))
			}
		})
	case "read", "keyed-read":
		return count(source.Messages(ctx, holdfast.FromBeginning()))
	case "prefix-read":
		return count(j.client.LogPrefix(j.Source).Messages(ctx, holdfast.FromBeginning()))
	case "last":
		for range j.Count {
			read += count(source.Messages(ctx, holdfast.FromLast(lastCount)))
		}
	case "consumer":
		for consumer := must(source.NewConsumer(ctx, j.Target)); read < j.Count; {
			read += len(must(consumer.Next(ctx)))
			check(consumer.Commit(ctx))
		}
	case "scatter":
		j.scatter()
	default:
		log.Fatalf("unknown feature %q", j.Feature)
	}
	return read
}

func (j job) produce(send func(*holdfast.Producer)) {
	producer := must(j.client.Log(j.Target).NewProducer(ctx, holdfast.ProducerOptions{}))
	send(producer)
	check(producer.Close(ctx))
}

// scatter appends batches of one message to many logs in turn, as an event store does.
func (j job) scatter() {
	const appendBytes = 1024
	var ops []holdfast.Op
	for i := range j.Count {
		ops = append(ops, holdfast.OpLogAppend(j.Target+strconv.Itoa(i%scatterLogs), j.value))
		if len(ops)*(appendBytes+j.Size) >= scatterBytesMax || i == j.Count-1 {
			must(j.client.Txn(ctx, ops...))
			ops = nil
		}
	}
}

func count(messages iter.Seq2[holdfast.Message, error]) (n int) {
	for _, err := range messages {
		check(err)
		n++
	}
	return n
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
