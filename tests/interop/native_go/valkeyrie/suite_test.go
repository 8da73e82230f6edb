package valkeyrie

import (
	"testing"

	"github.com/kvtools/valkeyrie/store"
	"github.com/kvtools/valkeyrie/testsuite"

	"holdfast.invalid/holdfast/holdfasttest"
)

// newStores returns two clients of a new cluster.
func newStores(t *testing.T) (store.Store, store.Store) {
	cluster := holdfasttest.New(t, holdfasttest.Options{Nodes: 3})
	return adapter{cluster.Client(t)}, adapter{cluster.Client(t)}
}

// run runs one part of the suite, and then its cleanup.
func run(t *testing.T, part func(*testing.T, store.Store)) {
	kv, _ := newStores(t)
	part(t, kv)
	testsuite.RunCleanup(t, kv)
}

func TestCommon(t *testing.T)   { run(t, testsuite.RunTestCommon) }
func TestAtomic(t *testing.T)   { run(t, testsuite.RunTestAtomic) }
func TestWatch(t *testing.T)    { run(t, testsuite.RunTestWatch) }
func TestLock(t *testing.T)     { run(t, testsuite.RunTestLock) }
func TestListLock(t *testing.T) { run(t, testsuite.RunTestListLock) }

func TestLockTTL(t *testing.T) {
	kv, other := newStores(t)
	testsuite.RunTestLockTTL(t, kv, other)
}

func TestTTL(t *testing.T) {
	kv, other := newStores(t)
	testsuite.RunTestTTL(t, kv, other)
}
