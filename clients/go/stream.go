package holdfast

import (
	"bytes"

	"holdfast.invalid/holdfast/internal/wire"
)

// streamBytesMax limits the frames of a stream that its watcher has not taken yet.
const streamBytesMax = 4 << 20

// A stream holds the frames that follow the first reply to a WatchOpen. It does not say why it has
// ended: the watcher opens another one, which fails too if the cause persists.
type stream struct {
	// ready is signaled when there are frames, or when the stream has ended.
	ready chan struct{}
	// conn and id are set before the first reply is delivered.
	conn *conn
	id   uint64

	// The connection's mutex guards the other fields.
	bodies [][]byte
	bytes  int
	ended  bool
}

func newStream() *stream { return &stream{ready: make(chan struct{}, 1)} }

// take returns the bodies that have arrived, and whether they are the last ones.
func (s *stream) take() (bodies [][]byte, ended bool) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	bodies, s.bodies, s.bytes = s.bodies, nil, 0
	return bodies, s.ended
}

// cancel ends the stream on the node, if it has begun and not ended.
func (s *stream) cancel() {
	if s.conn == nil {
		return
	}
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.conn.cancelStream(s)
}

// The remaining methods require the connection's mutex.

// beginStream handles the first reply of a stream, whose call is nil if it was abandoned.
func (c *conn) beginStream(id uint64, opener *call) {
	if opener == nil {
		c.post(numberRequest{wire.WatchCancel, id})
		return
	}
	opener.stream.conn, opener.stream.id = c, id
	c.streams[id] = opener.stream
}

func (c *conn) streamFrame(frame wire.Frame) {
	switch s := c.streams[frame.ID]; {
	case s == nil:
		// The node sent the frame before it read the cancellation.
	case frame.Kind == wire.Error:
		c.endStream(s)
	case s.bytes > streamBytesMax:
		c.cancelStream(s)
	default:
		s.bodies, s.bytes = append(s.bodies, bytes.Clone(frame.Body)), s.bytes+len(frame.Body)
		signal(s.ready)
	}
}

func (c *conn) cancelStream(s *stream) {
	if !s.ended {
		c.endStream(s)
		c.post(numberRequest{wire.WatchCancel, s.id})
	}
}

func (c *conn) endStream(s *stream) {
	delete(c.streams, s.id)
	s.ended = true
	signal(s.ready)
}
