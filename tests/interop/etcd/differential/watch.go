package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	watchesMax = 8
	// progressID is the watch ID of a reply to a progress request.
	progressID = -1
	// progressInterval is how often a progress request is repeated. etcd ignores the request while
	// a watch is catching up.
	progressInterval = 20 * time.Millisecond
)

var errNoResponse = errors.New("no watch response")

// watchStream is one Watch stream. How events are divided into responses depends on timing, so it
// collects them per watch.
type watchStream struct {
	server    *server
	stream    pb.Watch_WatchClient
	cancel    context.CancelFunc
	responses chan reply
	events    map[int64][]*mvccpb.Event
	// completed is the last revision for which a watch has received all events.
	completed map[int64]int64
}

func openStream(s *server, user string) (*watchStream, error) {
	ctx, cancel := context.WithCancel(s.context(user))
	stream, err := pb.NewWatchClient(s.connection).Watch(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	w := &watchStream{s, stream, cancel, make(chan reply, 1<<14), map[int64][]*mvccpb.Event{}, map[int64]int64{}}
	go func() {
		for ctx.Err() == nil {
			response, err := stream.Recv()
			w.responses <- reply{response, err}
			if err != nil {
				return
			}
		}
	}()
	return w, nil
}

func (w *watchStream) send(request *pb.WatchRequest) {
	// If the stream has ended, the next response is its status.
	_ = w.stream.Send(w.server.revisions.toServer(request).(*pb.WatchRequest))
}

// next collects events until another kind of response arrives.
func (w *watchStream) next(timeout time.Duration) (*pb.WatchResponse, error) {
	for expired := time.After(timeout); ; {
		select {
		case <-expired:
			return nil, errNoResponse
		case received := <-w.responses:
			if received.err != nil {
				return nil, received.err
			}
			response := w.server.revisions.fromServer(received.response).(*pb.WatchResponse)
			if len(response.Events) == 0 {
				return response, nil
			}
			if err := w.collect(response); err != nil {
				return nil, err
			}
		}
	}
}

func (w *watchStream) collect(response *pb.WatchResponse) error {
	id, events := response.WatchId, response.Events
	last := events[len(events)-1].Kv.ModRevision
	if events[0].Kv.ModRevision <= w.completed[id] {
		return errors.New("a revision was repeated or split across responses")
	}
	if response.Header.GetRevision() < last {
		return errors.New("an event is newer than its response header")
	}
	if !response.Fragment {
		w.completed[id] = last
	}
	w.events[id] = append(w.events[id], events...)
	return nil
}

// control returns the next response that reports a creation or a cancellation.
func (w *watchStream) control() reply {
	for {
		response, err := w.next(replyTimeout)
		if err != nil {
			return reply{err: err}
		}
		if response.Created || response.Canceled {
			return reply{response: response}
		}
	}
}

// sync collects events until the server reports progress at `revision`.
func (w *watchStream) sync(revision int64) error {
	for deadline := time.Now().Add(replyTimeout); time.Now().Before(deadline); {
		w.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
		response, err := w.next(progressInterval)
		switch {
		case errors.Is(err, errNoResponse):
		case err != nil:
			return err
		case response.Created || response.Canceled || response.WatchId != progressID:
			return fmt.Errorf("unexpected response %s", abbreviate(response))
		case response.Header.GetRevision() == revision:
			return nil
		}
	}
	return errors.New("no progress notification at the current revision")
}

// watchStreams is one user's stream to each server.
type watchStreams struct {
	user                 string
	reference, candidate *watchStream
	active               map[int64]*pb.WatchCreateRequest
}

func (e *episode) watchStep() {
	user := e.administrator()
	if e.isAuthEnabled && e.chance(40) {
		user = e.pick(users[0], users[1], "", forger)
	}
	e.isRestricted = user != e.administrator()
	s := e.streams[user]
	if s == nil {
		reference, referenceErr := openStream(e.reference, user)
		candidate, candidateErr := openStream(e.candidate, user)
		if err := errors.Join(referenceErr, candidateErr); err != nil {
			e.fail("Watch: cannot open a stream", err.Error())
			return
		}
		s = &watchStreams{user, reference, candidate, map[int64]*pb.WatchCreateRequest{}}
		e.streams[user] = s
	}
	switch {
	case e.chance(5):
		e.sendWatch(s, cancelRequest(99)) // An unknown ID has no response.
	case len(s.active) > e.IntN(2*watchesMax) || len(s.active) == watchesMax:
		e.syncStream(s)
		e.cancelWatch(s, e.pick(slices.Sorted(maps.Keys(s.active))...))
	default:
		e.createWatch(s)
	}
}

func (e *episode) createWatch(s *watchStreams) {
	g := e.generator
	create := &pb.WatchCreateRequest{
		StartRevision: g.sometimes(40, g.pick(e.someRevision(), e.someRevision(), e.revision+1+e.Int64N(4))),
		PrevKv:        e.chance(50),
		WatchId:       g.sometimes(25, e.Int64N(12)),
		Fragment:      e.chance(20),
	}
	create.Key, create.RangeEnd = e.keyRange(30)
	for range g.pick(0, 0, 0, 0, 0, 1, 1, 2) {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_FilterType(e.IntN(2)))
	}
	c := e.sendWatch(s, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	created := e.checkControl(s, c)
	switch {
	case created == nil || created.Canceled:
	case create.StartRevision > 0 && create.StartRevision < e.compacted:
		e.checkControl(s, c)
		e.cancelWatch(s, created.WatchId)
	default:
		s.active[created.WatchId] = create
	}
}

func (e *episode) cancelWatch(s *watchStreams, id int64) {
	if !e.isOver {
		e.checkControl(s, e.sendWatch(s, cancelRequest(id)))
	}
	delete(s.active, id)
	delete(s.reference.completed, id)
	delete(s.candidate.completed, id)
}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

func (e *episode) sendWatch(s *watchStreams, request *pb.WatchRequest) call {
	s.reference.send(request)
	s.candidate.send(request)
	e.sent++
	c := call{"Watch", request, s.user}
	if *verbose {
		fmt.Printf("%d: %s\n", e.sent, c)
	}
	return c
}

// checkControl compares the next control responses and returns etcd's, or nil if the episode ends.
func (e *episode) checkControl(s *watchStreams, c call) *pb.WatchResponse {
	want, got := s.reference.control(), s.candidate.control()
	e.check(c, want, got)
	expected, _ := want.response.(*pb.WatchResponse)
	actual, _ := got.response.(*pb.WatchResponse)
	if expected == nil || actual == nil || expected.WatchId != actual.WatchId || expected.Canceled != actual.Canceled {
		e.isOver = true
		return nil
	}
	return expected
}

// syncStream waits until both servers have sent all events, and compares them.
func (e *episode) syncStream(s *watchStreams) {
	if len(s.active) == 0 {
		return
	}
	// etcd reports no progress while a watch starts in the future.
	for _, id := range slices.Sorted(maps.Keys(s.active)) {
		for e.revision < s.active[id].StartRevision && !e.isOver {
			e.change(call{"Put", &pb.PutRequest{Key: []byte(e.pick(e.keys...))}, e.administrator()})
		}
	}
	if e.isOver {
		return
	}
	if err := s.reference.sync(e.revision); err != nil {
		e.fail("Watch on etcd: "+err.Error(), "")
	} else if err := s.candidate.sync(e.revision); err != nil {
		e.fail(fmt.Sprintf("Watch: %.60s", err), fmt.Sprintf("  %s\n  watches: %v\n", err, s.active))
	} else {
		e.compareEvents(s)
	}
}

func (e *episode) compareEvents(s *watchStreams) {
	for id, create := range s.active {
		want, got := s.reference.events[id], s.candidate.events[id]
		e.events += len(want)
		// Comparing one event at a time keeps the report short.
		for i := range max(len(want), len(got)) {
			if !e.check(call{"Watch", create, s.user}, eventAt(want, i), eventAt(got, i)) {
				break
			}
		}
		delete(s.candidate.events, id)
	}
	if len(s.candidate.events) > 0 {
		e.record("Watch: events for an unknown watch", fmt.Sprintf("  %.1000s\n", fmt.Sprint(s.candidate.events)))
	}
	clear(s.reference.events)
	clear(s.candidate.events)
}

func eventAt(events []*mvccpb.Event, i int) reply {
	return reply{response: &pb.WatchResponse{Events: events[min(i, len(events)):min(i+1, len(events))]}}
}

func (e *episode) syncStreams() {
	for _, user := range slices.Sorted(maps.Keys(e.streams)) {
		e.syncStream(e.streams[user])
	}
}

func (e *episode) closeStreams() {
	e.syncStreams()
	for _, s := range e.streams {
		s.reference.cancel()
		s.candidate.cancel()
	}
	clear(e.streams)
}
