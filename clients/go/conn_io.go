package holdfast

// This file has the two goroutines of a connection. Each takes the mutex once per system call.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

const (
	// writeBytesMax is the size of one write, so that a large request shows progress on a slow
	// link.
	writeBytesMax = 64 << 10
	// spareBytesMax limits the buffer that the writer keeps for reuse. It has room for all batches
	// that a producer has in flight.
	spareBytesMax = 4 << 20
)

// writeLoop sends all frames that have accumulated, so that concurrent calls share a system call.
func (c *conn) writeLoop() {
	var frames []byte
	for range c.wake {
		if c.lane.bulk {
			// The scheduler runs a goroutine right after the one that woke it. Yielding lets the
			// other runnable callers add their requests first, and costs no time if there are none.
			yielded := time.Now()
			runtime.Gosched()
			c.liveness.runQueue.Store(int64(time.Since(yielded)))
		}
		if cap(frames) > spareBytesMax {
			frames = nil
		}
		c.liveness.writing.Store(true)
		c.mu.Lock()
		frames, c.out, c.takenID = c.out, frames[:0], c.lastID
		c.mu.Unlock()
		for chunk := range slices.Chunk(frames, writeBytesMax) {
			if _, err := c.transport.Write(chunk); err != nil {
				// The reader closes the connection, because the node may have sent a last message.
				return
			}
			if len(chunk) == writeBytesMax {
				c.liveness.active.Store(true)
			}
		}
		c.liveness.writing.Store(false)
	}
}

func (c *conn) readLoop() {
	stop := context.AfterFunc(c.lane.ctx, func() { c.close(causeOf(c.lane.ctx).with(Unknown)) })
	defer stop()
	failure := c.receive()
	c.lane.log.Debug("connection closed", "address", c.addr, "reason", failure.Message)
	c.close(failure)
}

// A delivery is a reply on its way from the read buffer to its call.
type delivery struct {
	call  *call
	frame wire.Frame
}

// receive handles frames until the connection ends, and returns the failure of the calls in flight.
func (c *conn) receive() *Error {
	var frames []wire.Frame
	var deliveries []delivery
	for {
		var invalid error
		frames, invalid = c.appendFrames(frames[:0])
		var failure *Error
		deliveries, failure = c.match(frames, deliveries[:0])
		for _, d := range deliveries {
			d.call.attempt.kind = d.frame.Kind
			d.call.attempt.body = append(d.call.attempt.body, d.frame.Body...)
			d.call.done <- struct{}{}
		}
		clear(frames)
		clear(deliveries)
		if failure != nil {
			return failure
		}
		if invalid != nil {
			return c.lost(invalid)
		}
		if err := c.fill(); err != nil {
			return c.lost(err)
		}
	}
}

// fill waits for more data. The read deadline drives the failure detector.
func (c *conn) fill() error {
	for drained := false; ; drained = true {
		if c.lane.polled {
			c.pace(drained)
		}
		err := c.reader.Fill(c.transport)
		if err == nil {
			c.liveness.active.Store(true)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if err := c.tick(); err != nil {
			return err
		}
	}
}

func (c *conn) appendFrames(frames []wire.Frame) ([]wire.Frame, error) {
	for {
		frame, ok, err := c.reader.Next(replyBytesMax)
		if !ok {
			return frames, err
		}
		frames = append(frames, frame)
	}
}

// match finds the calls that the frames answer, and then uses the room that they have freed. It
// also returns a failure if a frame ends the connection.
func (c *conn) match(frames []wire.Frame, deliveries []delivery) ([]delivery, *Error) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, frame := range frames {
		if c.closed {
			return deliveries, errNoReply
		}
		request, ok := c.sent[frame.ID]
		switch {
		case ok:
			c.answered(frame, request, now)
			if request.call != nil {
				deliveries = append(deliveries, delivery{request.call, frame})
			}
		case frame.ID == 0:
			return deliveries, c.farewell(frame)
		case frame.ID <= c.lastID && (frame.Kind == wire.Events || frame.Kind == wire.Error):
			c.streamFrame(frame)
		default:
			return deliveries, c.lost(fmt.Errorf("received a reply with the unknown ID %d", frame.ID))
		}
	}
	c.allowRejections(len(deliveries))
	c.dispatch(now)
	c.closeIfDrained()
	return deliveries, nil
}

// answered removes a request from those in flight. It requires the mutex.
func (c *conn) answered(frame wire.Frame, request inflight, now time.Time) {
	delete(c.sent, frame.ID)
	switch {
	case request.waits:
		c.waiting--
	case request.windowed && frame.Kind == wire.Error:
		c.window.Failed(request.charge)
	case request.windowed:
		c.window.Answered(now, request.charge, wire.HeaderBytes+len(frame.Body))
		c.served, c.refusals = true, 0
	case frame.ID == c.liveness.pingID:
		c.ponged(now)
	}
	if request.isWrite {
		c.writes--
	}
	if request.opensStream && frame.Kind == wire.Events {
		c.beginStream(frame.ID, request.call)
	}
}

// farewell returns the failure of the calls in flight after the node has ended the connection.
func (c *conn) farewell(frame wire.Frame) *Error {
	refusal, err := decodeFrame(frame.Kind, frame.Body, decodeRefusal)
	if err != nil {
		return c.lost(err)
	}
	failure := c.lost(errors.New(refusal.err.Message))
	if refusal.err.Code.retryable() && refusal.err.Certainty == NotDone {
		// The node has answered every request that it accepted.
		failure.Certainty = NotDone
	}
	return failure
}
