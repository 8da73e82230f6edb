package holdfast

// This file has the retry rules of docs/reference/protocol.md, section 7. Each call retries in its
// caller's goroutine, and tracks whether any of its attempts may have taken effect.

import (
	"context"
	"slices"
	"time"

	"holdfast.invalid/holdfast/internal/wire"
)

// effect says what may be done after an attempt with an unknown outcome.
type effect uint8

const (
	// readOnly requests change nothing, so they can be repeated and never have an unknown outcome.
	readOnly effect = iota
	// idempotent requests, including all writes in a session, can be repeated.
	idempotent
	// unrepeatable requests could take effect twice.
	unrepeatable
)

// The values of operation.outlasts. A login fails between the two steps of a rotation.
var (
	loginGap           = []Code{ErrUnauthenticated}
	shortage           = []Code{ErrResourceExhausted}
	loginGapOrShortage = []Code{ErrUnauthenticated, ErrResourceExhausted}
)

// An operation is a request and the rules for sending it.
type operation struct {
	request request
	lane    *lane
	effect  effect
	// scope belongs to the client or to a session. When it ends, the call fails with its cause.
	scope context.Context
	// needsV11 is set if protocol version 10 lacks the request.
	needsV11 bool

	// largeReply is set if the reply may contain keys and values.
	largeReply bool
	// waits is set if the node may delay the reply indefinitely.
	waits bool
	// urgent requests go before all queued requests, and need no room in the window.
	urgent bool
	// unlimited calls have no default timeout.
	unlimited bool
	// outlasts has the final errors that the call retries, because an operator may repair them.
	outlasts []Code
	// detached calls end with their context only until they have a sequence number.
	detached bool
	// stream receives the frames that follow the reply.
	stream *stream
	// turn, if set, orders the call's attempts after those of another call.
	turn *turn

	// session numbers the request, so that the cluster executes it once.
	session *Session
	share   share
	// sequence is the request's number. If it is set from the start, an earlier call has used it.
	sequence uint64
	// orphaned, if set, takes over the sequence number of a call that ends with an unknown outcome.
	orphaned func(sequence uint64)
}

// A call is the state of one operation. Calls are pooled, so that a read or a write allocates
// little more than its request and its result.
type call struct {
	operation
	started time.Time
	// canceled is the Done channel of the caller's context.
	canceled <-chan struct{}
	// deadline is zero if the call has none.
	deadline time.Time
	// timeout is set if the call has the default timeout.
	timeout *sharedTimeout
	// maybeDone is set once an attempt may have taken effect.
	maybeDone bool
	// lastFailure is the error of the previous attempt.
	lastFailure *Error
	// probe calls belong to one connection, and bypass its queue.
	probe bool

	// The connection owns attempt from submit until it signals done, or until abandon succeeds.
	attempt attempt
	done    chan struct{}
	decoder wire.Decoder
}

// An attempt is the passage of a call through one connection.
type attempt struct {
	// A queued call has its neighbors in the queue, and a sent call its request ID.
	queued     bool
	prev, next *call
	id         uint64
	// The result is either a failure in the client, or a frame.
	failure *Error
	kind    wire.Kind
	body    []byte
}

const (
	// pooledBodyBytesMax limits the reply buffer that a pooled call keeps.
	pooledBodyBytesMax = 16 << 10
	// inQueue starts the message of a call that ran out of time behind the client's other calls.
	inQueue = "expired in the client's queue"
)

var (
	errNotSent = notDone(ErrUnavailable, "the connection closed before the request was sent")
	errNoReply = &Error{Code: ErrUnavailable, Message: "the client stopped waiting for the reply"}
	errShed    = &Error{
		Code: ErrTimeout, Certainty: NotDone, cause: context.DeadlineExceeded,
		Message: inQueue + ", because calls arrive faster than the cluster or the link serves them",
	}
)

// do runs an operation until it succeeds or fails finally, and decodes its reply.
func do[R any](ctx context.Context, op operation, decode func(*wire.Decoder) R) (R, error) {
	var reply R
	if op.isOverloaded(ctx) {
		return reply, overloadError()
	}
	c := newCall(ctx, op)
	defer c.free()
	err := c.run(ctx)
	if err == nil {
		reply, err = c.decodeReply(decode)
	}
	if c.session != nil {
		c.settle(err)
	}
	if err != nil {
		return reply, err
	}
	return reply, nil
}

// ask sends a read-only request on one connection, without retries and without a timeout.
func ask[R any](ctx context.Context, conn *conn, req request, decode func(*wire.Decoder) R) (R, bool) {
	c := newCall(ctx, operation{request: req, lane: conn.lane, scope: conn.lane.ctx, unlimited: true})
	defer c.free()
	c.probe = true
	if c.exchange(conn) != nil {
		var none R
		return none, false
	}
	reply, err := c.decodeReply(decode)
	return reply, err == nil
}

func (c *call) decodeReply[R any](decode func(*wire.Decoder) R) (R, *Error) {
	c.decoder.Reset(c.attempt.kind, c.attempt.body)
	reply := decode(&c.decoder)
	if err := c.decoder.Finish(); err != nil {
		var none R
		return none, c.final(malformedReply(err))
	}
	return reply, nil
}

func malformedReply(err error) *Error {
	return &Error{Code: ErrInternal, Message: "malformed reply: " + err.Error(), cause: err}
}

func newCall(ctx context.Context, op operation) *call {
	c, ok := op.lane.client.calls.Get().(*call)
	if !ok {
		c = &call{done: make(chan struct{}, 1)}
	}
	c.operation, c.started, c.maybeDone = op, time.Now(), op.sequence != 0
	c.canceled = ctx.Done()
	if deadline, ok := ctx.Deadline(); ok {
		c.deadline = deadline
	} else if !op.unlimited {
		c.timeout = op.lane.client.timeoutFrom(c.started)
		c.deadline = c.timeout.deadline
	}
	return c
}

func (c *call) free() {
	client, body := c.lane.client, c.attempt.body[:0]
	if cap(body) > pooledBodyBytesMax {
		body = nil
	}
	*c = call{done: c.done, attempt: attempt{body: body}}
	client.calls.Put(c)
}

// run repeats attempts until the call has a reply or a final error.
func (c *call) run(ctx context.Context) *Error {
	if c.interrupted(ctx) {
		return c.interruption(ctx, "the call to start")
	}
	if c.session != nil && c.sequence == 0 && !c.takeSequence() {
		return c.interruption(ctx, "a sequence number: too many of the session's requests are unanswered")
	}
	if c.detached {
		ctx, c.canceled, c.deadline = context.Background(), nil, time.Time{}
	}
	for refusals := 0; ; refusals++ {
		err := c.try(ctx)
		if err == nil || !slices.Contains(c.outlasts, err.Code) {
			return err
		}
		delay := reconnectBackoffMax
		if err.Code == ErrResourceExhausted {
			// The first delay is at most 160 ms.
			delay = backoff(refusals+5, shortageBackoffMax)
		}
		if c.lastFailure = err; !c.sleep(delay) || c.interrupted(ctx) {
			return err
		}
	}
}

// try repeats attempts until the call has a reply, or an error that the protocol calls final.
func (c *call) try(ctx context.Context) *Error {
	for {
		if c.turn != nil && !c.turn.await(c.wait) {
			return c.interruption(ctx, "the previous batch")
		}
		conn, err := c.connect(ctx)
		if err != nil {
			return err
		}
		failure := c.exchange(conn)
		if failure == nil {
			return nil
		}
		if c.turn != nil {
			c.turn.failed.Store(true)
		}
		c.maybeDone = c.maybeDone || failure.Certainty == Unknown && c.effect != readOnly
		switch {
		case !failure.Code.retryable() || failure.Certainty == Done || failure == errShed:
			return c.final(failure)
		case c.interrupted(ctx):
			return c.interruptedAttempt(ctx, conn, failure)
		case c.maybeDone && c.effect == unrepeatable:
			return c.final(failure)
		}
		if failure != errNotSent {
			c.lastFailure = failure
		}
	}
}

// connect waits until the call's lane has a connection.
func (c *call) connect(ctx context.Context) (*conn, *Error) {
	for {
		if conn := c.lane.connection(); conn != nil {
			return conn, nil
		}
		if c.lane.ctx.Err() != nil {
			return nil, c.final(causeOf(c.lane.ctx))
		}
		change := c.lane.nextChange()
		if !c.wait(change.done) {
			return nil, c.interruptedConnect(ctx)
		}
		if change.rejection != nil {
			return nil, c.final(change.rejection)
		}
	}
}

// exchange makes one attempt. It returns nil if the reply, which is not decoded yet, is no error.
func (c *call) exchange(conn *conn) *Error {
	c.attempt = attempt{body: c.attempt.body[:0]}
	conn.submit(c)
	if c.turn != nil {
		c.turn.submitted()
	}
	if !c.wait(c.done) && !conn.abandon(c) {
		<-c.done
	}
	if c.attempt.kind != wire.Error {
		return c.attempt.failure
	}
	refusal, err := decodeFrame(wire.Error, c.attempt.body, decodeRefusal)
	if err != nil {
		return malformedReply(err)
	}
	if code := refusal.err.Code; code.retryable() && !c.probe {
		conn.pause(refusal.retryAfter)
		if code != ErrTooManyRequests {
			c.lane.reconsider()
		}
	}
	return refusal.err
}

func (c *call) takeSequence() bool {
	sequences := &c.session.sequences
	sequence, ticket := sequences.take(c.share)
	if ticket != nil {
		if !c.wait(ticket.ready) {
			sequences.cancel(ticket)
			return false
		}
		sequence = ticket.sequence
	}
	c.sequence = sequence
	return true
}

func (c *call) origin() origin {
	if c.session == nil {
		return origin{}
	}
	return origin{c.session.id, c.sequence, c.session.sequences.lowest.Load()}
}

// settle updates the session when the call has ended.
func (c *call) settle(err *Error) {
	switch {
	case c.sequence == 0:
	case err != nil && err.Certainty == Unknown && c.orphaned != nil:
		c.orphaned(c.sequence)
	default:
		c.session.sequences.complete(c.sequence)
	}
	if err != nil && err.Code.endsSession() {
		c.session.end(err.with(NotDone))
	}
}

// wait receives from ch. It returns false if the call is interrupted first.
func (c *call) wait(ch <-chan struct{}) bool {
	var timeout <-chan struct{}
	scope := c.scope.Done()
	if c.timeout != nil {
		if timeout = c.timeout.Done(); c.scope == c.lane.client.open {
			// The timeout ends with the client too, and each channel makes the wait more costly.
			scope = nil
		}
	}
	select {
	case <-ch:
		return true
	case <-c.canceled:
	case <-timeout:
	case <-scope:
	}
	return false
}

// sleep waits for d. It returns false if the call is interrupted first.
func (c *call) sleep(d time.Duration) bool {
	elapsed := make(chan struct{})
	defer time.AfterFunc(d, func() { close(elapsed) }).Stop()
	return c.wait(elapsed)
}

func (c *call) interrupted(ctx context.Context) bool {
	return ctx.Err() != nil || c.scope.Err() != nil || c.timeout != nil && c.timeout.Err() != nil
}

// interruption returns the error of a call that was interrupted while it waited for something.
func (c *call) interruption(ctx context.Context, waitingFor string) *Error {
	if c.lastFailure != nil {
		waitingFor += "; last error: " + c.lastFailure.Message
	}
	switch {
	case c.scope.Err() != nil:
		return c.final(causeOf(c.scope))
	case ctx.Err() != nil:
		return c.final(contextError(ctx, NotDone, waitingFor))
	}
	err := notDone(ErrTimeout, "timed out after %v while waiting for %s", c.lane.client.timeout, waitingFor)
	err.cause = context.DeadlineExceeded
	return c.final(err)
}

func (c *call) interruptedAttempt(ctx context.Context, conn *conn, failure *Error) *Error {
	switch {
	case failure != errNotSent:
		return c.interruption(ctx, "a reply from "+conn.addr)
	case c.scope.Err() == nil && ctx.Err() != context.Canceled && c.lastFailure == nil:
		return c.final(errShed)
	}
	return c.interruption(ctx, "its turn on the connection to "+conn.addr)
}

func (c *call) interruptedConnect(ctx context.Context) *Error {
	problem := c.lane.problem.Load()
	if problem == nil {
		return c.interruption(ctx, "a connection")
	}
	c.lastFailure = problem
	err := c.interruption(ctx, "a connection")
	if err.Code == ErrTimeout && !problem.Code.retryable() {
		// A timeout would hide the cause, and invite a retry that cannot succeed.
		return c.final(problem)
	}
	return err
}

// final returns the caller's error for the failure that ends the call. Its certainty covers all
// attempts, and the caller may modify it.
func (c *call) final(failure *Error) *Error {
	switch {
	case c.effect == readOnly:
		return failure.with(NotDone)
	case c.maybeDone && failure.Certainty == NotDone && !c.coversAllAttempts(failure.Code):
		return failure.with(Unknown)
	}
	return failure.with(failure.Certainty)
}

// coversAllAttempts reports whether a refusal proves that no earlier attempt has taken effect.
// Outside a session, the cluster may have forgotten a write of a log, and evaluates it again.
func (c *call) coversAllAttempts(code Code) bool {
	return code.fromLog() && (c.session != nil || c.request.kind() != wire.LogWrite)
}
