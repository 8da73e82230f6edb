// Command load measures puts or gets through etcd's Go client, in a closed loop with the keys and
// values of holdfast-bench. It prints one JSON line, which `holdfast-bench compare --etcd-client`
// reads. A get expects its key to exist.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// timeout limits connecting, and the requests that are in flight when the run ends.
	timeout = 15 * time.Second
	// valueCount is the number of distinct values, which are slices of one random pool.
	valueCount = 4096
)

var (
	endpoint    = flag.String("endpoint", "127.0.0.1:2379", "address of the node to load")
	op          = flag.String("op", "put", "put or get")
	connections = flag.Int("connections", 30, "clients, each with one connection")
	inflight    = flag.Int("inflight", 33, "goroutines per client, each with one request in flight")
	keys        = flag.Int("keys", 100_000, "number of keys")
	valueBytes  = flag.Int("value-bytes", 256, "size of a value")
	warmup      = flag.Duration("warmup", 500*time.Millisecond, "load before the measurement")
	duration    = flag.Duration("duration", 5*time.Second, "length of the measurement")
)

type operation func(ctx context.Context, client *clientv3.Client, key string) error

// tally holds the requests of one goroutine that ended after the warm-up.
type tally struct {
	latencies []time.Duration
	completed int // Successes before the end of the measurement.
	errors    int
	lastError error
}

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal("load: ", err)
	}
}

func run() error {
	if min(*connections, *inflight, *keys) < 1 || *valueBytes < 0 || *warmup < 0 || *duration <= 0 {
		return errors.New("-connections, -inflight, -keys and -duration must be positive, and no flag negative")
	}
	perform, found := map[string]operation{"put": newPut(), "get": get}[*op]
	if !found {
		return fmt.Errorf("-op %s: expected put or get", *op)
	}
	clients := make([]*clientv3.Client, *connections)
	for i := range clients {
		client, err := connect()
		if err != nil {
			return fmt.Errorf("cannot connect to %s: %w", *endpoint, err)
		}
		defer client.Close()
		clients[i] = client
	}

	from := time.Now().Add(*warmup)
	until := from.Add(*duration)
	// A deadline would add a header to every request, which holdfast-bench does not send.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	time.AfterFunc(time.Until(until)+timeout, cancel)
	tallies := make([]tally, *connections**inflight)
	var group sync.WaitGroup
	for i := range tallies {
		group.Go(func() { tallies[i] = loop(ctx, clients[i%len(clients)], perform, from, until) })
	}
	time.Sleep(time.Until(from))
	before := cpuTime()
	time.Sleep(time.Until(until))
	cpu := cpuTime() - before
	group.Wait()
	return report(tallies, cpu)
}

// connect returns a client whose connection is established.
func connect() (*clientv3.Client, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err = client.Get(ctx, key(0))
	return client, err
}

func key(number int) string {
	return fmt.Sprintf("bench/%018d", number)
}

func newPut() operation {
	bytes := make([]byte, *valueBytes+valueCount)
	for i := range bytes {
		bytes[i] = byte(rand.Uint32())
	}
	pool := string(bytes)
	return func(ctx context.Context, client *clientv3.Client, key string) error {
		_, err := client.Put(ctx, key, pool[rand.IntN(valueCount):][:*valueBytes])
		return err
	}
}

func get(ctx context.Context, client *clientv3.Client, key string) error {
	response, err := client.Get(ctx, key)
	if err == nil && (len(response.Kvs) != 1 || len(response.Kvs[0].Value) != *valueBytes) {
		return fmt.Errorf("%s is missing, or its value does not have %d bytes", key, *valueBytes)
	}
	return err
}

func loop(ctx context.Context, client *clientv3.Client, perform operation, from, until time.Time) tally {
	var result tally
	for start := time.Now(); start.Before(until); {
		err := perform(ctx, client, key(rand.IntN(*keys)))
		end := time.Now()
		switch {
		case end.Before(from):
		case err != nil:
			result.errors++
			result.lastError = err
		case end.Before(until):
			result.completed++
			fallthrough
		default:
			result.latencies = append(result.latencies, end.Sub(start))
		}
		start = end
	}
	return result
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal("load: cannot read the CPU time: ", err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func report(tallies []tally, cpu time.Duration) error {
	var all tally
	for _, one := range tallies {
		all.latencies = append(all.latencies, one.latencies...)
		all.completed += one.completed
		all.errors += one.errors
		if one.lastError != nil {
			all.lastError = one.lastError
		}
	}
	count := all.completed
	if count == 0 {
		return errors.Join(errors.New("no request succeeded during the measurement"), all.lastError)
	}
	slices.Sort(all.latencies)
	microseconds := func(duration time.Duration) float64 { return duration.Seconds() * 1e6 }
	quantile := func(share float64) float64 {
		return microseconds(all.latencies[int(share*float64(len(all.latencies)-1))])
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"ops_per_s":     float64(count) / duration.Seconds(),
		"p50_us":        quantile(0.5),
		"p99_us":        quantile(0.99),
		"p999_us":       quantile(0.999),
		"max_us":        quantile(1),
		"client_cpu_us": microseconds(cpu) / float64(count),
		"errors":        all.errors,
	})
}
