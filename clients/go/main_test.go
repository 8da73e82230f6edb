package holdfast_test

// The tests of this package run against real nodes. Those that need control over time or over the
// node's replies are in package holdfast, and network faults are in clients/conformance.

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast.invalid/holdfast"
	"holdfast.invalid/holdfast/holdfasttest"
)

// longTTL keeps a stalled machine from ending a test's session.
var longTTL = holdfast.SessionTTL(10 * time.Minute)

var (
	shared      *holdfasttest.Cluster
	startShared sync.Once
	prefixes    atomic.Int64
)

func TestMain(m *testing.M) {
	if os.Getenv("HOLDFAST") == "" {
		os.Setenv("HOLDFAST", must(filepath.Abs("../../target/debug/holdfast")))
	}
	m.Run()
	if shared != nil {
		check(shared.Close())
	}
}

// endpoints returns the address of the node that the tests and examples share.
func endpoints() []string {
	startShared.Do(func() {
		var err error
		if shared, err = holdfasttest.Start(context.Background(), holdfasttest.Options{}); err != nil {
			log.Fatal(err)
		}
	})
	return shared.Endpoints
}

// connect returns a client of the shared node.
func connect() *holdfast.Client { return must(holdfast.New(holdfast.Config{Endpoints: endpoints()})) }

// setUp returns a client, and a prefix for keys and locks that no other test uses.
func setUp(t *testing.T) (context.Context, *holdfast.Client, string) {
	t.Parallel()
	endpoints()
	return withDeadline(t), shared.Client(t), fmt.Sprintf("test/%d/", prefixes.Add(1))
}

// withDeadline returns a context that limits the waits for events, records and locks, which have no
// default timeout.
func withDeadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v; want %+v", got, want)
	}
}

// take returns a property of the first n elements of a sequence, or of all if n is negative.
func take[E, P any](n int, seq iter.Seq2[E, error], property func(E) P) (all []P) {
	for element, err := range seq {
		if all = append(all, property(must(element, err))); len(all) == n {
			break
		}
	}
	return all
}

func fails(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Errorf("got %v; want %v", err, target)
	}
}
