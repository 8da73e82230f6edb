package main

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// contextCalls is the number of preceding state changes that a report shows.
const contextCalls = 4

// episode is one sequence of requests to two new servers.
type episode struct {
	*generator
	seed                 uint64
	reference, candidate *server
	streams              map[string]*watchStreams
	isAuthEnabled        bool
	changes              []call
	// grantedEnds has the ends of the ranges that were ever granted, by role and start key.
	grantedEnds map[[2]string][]string

	sent, events int
	differences  []difference
	// known lists the documented differences that have occurred.
	known []string
	// isOver is set when the servers' states may differ, so that later replies mean nothing.
	isOver bool
}

func runEpisode(seed uint64, count int) *episode {
	e := &episode{generator: newGenerator(seed), seed: seed, streams: map[string]*watchStreams{}, grantedEnds: map[[2]string][]string{}}
	// In every fifth episode the candidate has three members, so that requests also reach followers.
	size := 1
	if seed%5 == 0 {
		size = 3
	}
	var err error
	if e.reference, err = startServer(*referenceProgram, 1, 0); err != nil {
		e.fail("etcd did not start", err.Error())
		return e
	}
	defer e.reference.close()
	if e.candidate, err = startServer(*candidateProgram, size, e.IntN(size)); err != nil {
		e.fail("the candidate did not start", err.Error())
		return e
	}
	defer e.candidate.close()

	usesAuth := seed%3 == 0
	if usesAuth {
		e.setUpAuth()
	}
	for e.sent < count && !e.isOver {
		e.step(usesAuth)
	}
	e.closeStreams()
	return e
}

func (e *episode) step(usesAuth bool) {
	user := e.caller(e.isAuthEnabled)
	e.isRestricted = e.isAuthEnabled && user != root
	switch n := e.IntN(1000); {
	case n < 220:
		e.change(call{"Put", e.put(), user})
	case n < 270:
		e.change(call{"DeleteRange", e.deleteRange(), user})
	case n < 520:
		e.change(call{"Txn", e.txn(0), user})
	case n < 620:
		e.leaseStep(user)
	case n < 650:
		e.watchStep()
	case n < 655:
		e.compact(user)
	case n < 720 && usesAuth:
		e.authStep(user)
	case n < 780:
		e.read(call{"RangeStream", e.streamRequest(), user})
	default:
		e.read(call{"Range", e.rangeRequest(), user})
	}
}

// exchange sends a call to both servers at once.
func (e *episode) exchange(c call) (want, got reply) {
	done := make(chan reply)
	go func() { done <- e.candidate.send(c) }()
	want, got = e.reference.send(c), <-done
	e.sent++
	if *verbose {
		fmt.Printf("%d: %s\n    %s\n", e.sent, c, want)
	}
	if want.err == nil {
		e.observe(want.response)
	}
	return want, got
}

// read compares the replies to a call that does not change the state.
func (e *episode) read(c call) reply {
	want, got := e.exchange(c)
	e.check(c, want, got)
	return want
}

// change compares the replies to a call that may change the state.
func (e *episode) change(c call) reply {
	want, got := e.exchange(c)
	e.checkChange(c, want, got)
	return want
}

func (e *episode) checkChange(c call, want, got reply) {
	if !e.check(c, want, got) {
		isKV := slices.Contains([]string{"Put", "DeleteRange", "Txn"}, c.method)
		hasDiverged := (want.err == nil) != (got.err == nil) && !isKV
		e.isOver = e.isOver || hasDiverged || compare(e.reference.send(e.listAll()), e.candidate.send(e.listAll())) != ""
	}
	if want.err == nil {
		e.changes = append(e.changes[max(0, len(e.changes)-contextCalls+1):], c)
	}
}

// check records a difference between two replies, and returns whether they are equivalent.
func (e *episode) check(c call, want, got reply) bool {
	what := compare(want, got)
	if what == "" {
		return true
	}
	if status.Code(want.err) == codes.Unavailable {
		// Some invalid transactions make etcd exit, which leaves nothing to compare with.
		fmt.Printf("seed %d: etcd became unavailable during %s\n", e.seed, c)
		e.isOver = true
		return false
	}
	if known := knownDifference(c, want, got); known != "" {
		e.known = append(e.known, known)
		return false
	}
	details := fmt.Sprintf("  request:   %s\n  etcd:      %s\n  candidate: %s\n", c, want, got)
	if code := status.Code(got.err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		e.fail(c.method+": "+code.String(), details+e.candidate.cluster.Logs())
	} else {
		e.record(c.method+": "+what, details)
	}
	return false
}

func (e *episode) record(kind, details string) {
	var report strings.Builder
	fmt.Fprintf(&report, "  replay:    --seed %d --requests %d\n", e.seed, e.sent)
	fmt.Fprintf(&report, "  state:     revision %d, compacted at %d, auth %t\n", e.revision, e.compacted, e.isAuthEnabled)
	for _, earlier := range e.changes {
		fmt.Fprintf(&report, "  after:     %s\n", earlier)
	}
	e.differences = append(e.differences, difference{kind, report.String() + details})
	e.isOver = e.isOver || !*keepGoing
}

// fail records a difference after which the episode cannot continue.
func (e *episode) fail(kind, details string) {
	e.record(kind, details)
	e.isOver = true
}

// administrator returns the user who may do everything.
func (e *episode) administrator() string {
	if e.isAuthEnabled {
		return root
	}
	return ""
}

func (e *episode) listAll() call {
	return call{"Range", &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, e.administrator()}
}

func (e *episode) compact(user string) {
	// Whether a compaction overtakes a watch that is catching up depends on timing.
	e.syncStreams()
	request := &pb.CompactionRequest{Revision: e.someRevision(), Physical: e.chance(30)}
	if e.change(call{"Compact", request, user}).err == nil {
		e.compacted = request.Revision
	}
}
