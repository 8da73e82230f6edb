// Command load measures the native Go client, and prints one JSON line. Its closed loop has the
// flags, keys and values of ../../etcd/load. A get expects its key to exist.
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
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"holdfast.invalid/holdfast"
)

// valueCount is the number of distinct values, which are slices of one random pool.
const valueCount = 4096

var (
	endpoint    = flag.String("endpoint", "127.0.0.1:7400", "address of a node")
	op          = flag.String("op", "put", "put or get")
	connections = flag.Int("connections", 30, "clients")
	inflight    = flag.Int("inflight", 33, "goroutines per client, each with one request in flight")
	keyCount    = flag.Int("keys", 100_000, "number of keys")
	valueBytes  = flag.Int("value-bytes", 256, "size of a value")
	warmup      = flag.Duration("warmup", 500*time.Millisecond, "load before the measurement")
	duration    = flag.Duration("duration", 5*time.Second, "length of the measurement")
	linkRate    = flag.Float64("link-mbits", 0, "rate at which all connections together receive; 0 is unlimited")
	overload    = flag.Float64("overload", 0, "afterwards, offer this multiple of the capacity while holding a lock")
)

type operation func(client *holdfast.Client) error

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal("load: ", err)
	}
}

func run() error {
	if min(*connections, *inflight, *keyCount) < 1 || *valueBytes < 0 || *warmup < 0 || *duration <= 0 || min(*linkRate, *overload) < 0 {
		return errors.New("-connections, -inflight, -keys and -duration must be positive, and no flag negative")
	}
	// A context that can end costs more, and the load through etcd's client has one too.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	perform, err := newOperation(ctx)
	if err != nil {
		return err
	}
	config := holdfast.Config{Endpoints: []string{*endpoint}}
	if *linkRate > 0 {
		config.Dial = (&link{bytesPerSecond: *linkRate * 1e6 / 8}).dial
	}
	report, err := measureClosedLoop(config, perform)
	if err == nil && *overload > 0 {
		err = measureOverload(config, perform, report)
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(report)
}

func newOperation(ctx context.Context) (operation, error) {
	keys := make([]string, *keyCount)
	for i := range keys {
		keys[i] = fmt.Sprintf("bench/%018d", i)
	}
	pool := make([]byte, *valueBytes+valueCount)
	for i := range pool {
		pool[i] = byte(rand.Uint32())
	}
	switch *op {
	case "put":
		return func(client *holdfast.Client) error {
			_, err := client.Put(ctx, keys[rand.IntN(len(keys))], pool[rand.IntN(valueCount):][:*valueBytes])
			return err
		}, nil
	case "get":
		return func(client *holdfast.Client) error {
			got, err := client.Get(ctx, keys[rand.IntN(len(keys))])
			if err == nil && (!got.Found || len(got.Value) != *valueBytes) {
				return fmt.Errorf("a key is missing, or its value does not have %d bytes", *valueBytes)
			}
			return err
		}, nil
	}
	return nil, fmt.Errorf("-op %s: expected put or get", *op)
}

// tally holds the calls of one goroutine that ended after the warm-up.
type tally struct {
	latencies []time.Duration
	completed int // Successes before the end of the measurement.
	errors    int
	lastError error
}

func measureClosedLoop(config holdfast.Config, perform operation) (map[string]float64, error) {
	clients := make([]*holdfast.Client, *connections)
	for i := range clients {
		client, err := holdfast.New(config)
		if err != nil {
			return nil, err
		}
		defer client.Close()
		if err := perform(client); err != nil {
			return nil, err
		}
		clients[i] = client
	}
	from := time.Now().Add(*warmup)
	until := from.Add(*duration)
	tallies := make([]tally, *connections**inflight)
	var group sync.WaitGroup
	for i := range tallies {
		group.Go(func() { tallies[i] = loop(clients[i%len(clients)], perform, from, until) })
	}
	time.Sleep(time.Until(from))
	cpuBefore, allocationsBefore := usage()
	time.Sleep(time.Until(until))
	cpu, allocations := usage()
	group.Wait()

	var all tally
	for _, one := range tallies {
		all.latencies = append(all.latencies, one.latencies...)
		all.completed += one.completed
		all.errors += one.errors
		all.lastError = errors.Join(all.lastError, one.lastError)
	}
	if all.completed == 0 {
		return nil, errors.Join(errors.New("no call succeeded during the measurement"), all.lastError)
	}
	slices.Sort(all.latencies)
	count := float64(all.completed)
	return map[string]float64{
		"ops_per_s":     count / duration.Seconds(),
		"p99_us":        all.latencies[int(0.99*float64(len(all.latencies)-1))].Seconds() * 1e6,
		"client_cpu_us": (cpu - cpuBefore).Seconds() * 1e6 / count,
		"allocations":   float64(allocations-allocationsBefore) / count,
		"errors":        float64(all.errors),
	}, nil
}

func loop(client *holdfast.Client, perform operation, from, until time.Time) tally {
	var result tally
	for start := time.Now(); start.Before(until); {
		err := perform(client)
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

// usage returns the CPU time and the number of allocations of the whole process.
func usage() (time.Duration, uint64) {
	var rusage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &rusage); err != nil {
		log.Fatal("load: cannot read the CPU time: ", err)
	}
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return time.Duration(rusage.Utime.Nano() + rusage.Stime.Nano()), memory.Mallocs
}
