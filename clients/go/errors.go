package holdfast

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// Error is the type of every error that the client returns. Test it with [errors.Is] against a
// [Code], one of the package's error variables, or a context's error.
type Error struct {
	Code Code
	// Certainty states whether the request took effect. A failed read is always NotDone.
	Certainty    Certainty
	Message      string
	cause        error
	lastPosition *uint64
}

// Certainty states whether a failed request took effect.
type Certainty uint8

const (
	// Unknown means that the request may have taken effect, or may still do so.
	Unknown Certainty = iota
	// NotDone means that the request did not take effect and never will.
	NotDone
	// Done means that the request took effect, but its result is unavailable.
	Done
)

// Code is an error code of the protocol. It is an error itself, as a target for [errors.Is].
type Code uint16

// The error codes. A later server may return others.
const (
	ErrCanceled           Code = 1   // The caller's context was canceled. Nodes never send this code.
	ErrLockUnavailable    Code = 2   // Others held a lock for the whole wait. Nodes never send this code.
	ErrBadFrame           Code = 100 // A node received an invalid frame.
	ErrBadRequest         Code = 101 // An argument is invalid.
	ErrUnsupportedVersion Code = 102 // The node's release is too old for the client or the request.
	ErrWrongCluster       Code = 103 // The nodes belong to another cluster, as after a recovery.
	ErrTooLarge           Code = 104 // A key, value or transaction exceeds a limit.
	ErrUnauthenticated    Code = 105 // TLS or a valid credential is missing.
	ErrPermissionDenied   Code = 106 // The user lacks the permission.
	ErrNotLeader          Code = 200 // The node is not the leader.
	ErrUnavailable        Code = 201 // The node cannot serve, or the connection broke.
	ErrTimeout            Code = 202 // The client or the node stopped waiting.
	ErrLeadershipLost     Code = 203 // The leader changed during the request.
	ErrShuttingDown       Code = 204 // The node is stopping, or the client is closed.
	ErrTooManyRequests    Code = 205 // The node is overloaded, or the client's queue is too long.
	ErrResourceExhausted  Code = 206 // Disk, memory or a quota is full.
	ErrUpgradePending     Code = 207 // Not all members support the request yet.
	ErrSessionUnknown     Code = 300 // The session has ended. See also ErrSessionLost.
	ErrSessionExpired     Code = 301 // The session ended during the request, or may have ended.
	ErrSequenceStale      Code = 302 // The session had already given up the request.
	ErrSequenceTooFar     Code = 303 // The session has too many unanswered requests.
	ErrNotHolder          Code = 304 // The lock is not held with this token.
	ErrSequenceReused     Code = 305 // Another request of the session had the same number.
	ErrTokenPassed        Code = 306 // The fencing register holds a higher token.
	ErrLimitDiffers       Code = 307 // Other claims of the lock use another number of permits.
	ErrFenced             Code = 308 // The producer or consumer was replaced, moved or forgotten, or its log deleted.
	ErrCompacted          Code = 400 // The revision is no longer retained.
	ErrFutureRevision     Code = 401 // The revision does not exist yet.
	ErrConditionFailed    Code = 402 // A requirement of the transaction does not hold.
	ErrNotACounter        Code = 403 // The value is not an integer, or the sum overflows.
	ErrNotEmpty           Code = 404 // The cluster is not empty.
	ErrMessagesMissed     Code = 405 // Unread messages were trimmed, or their log was deleted or restored.
	ErrInternal           Code = 500 // The node found an unexpected state, or sent a malformed reply.
	ErrCorrupt            Code = 501 // Stored data is corrupt.
)

// Targets for [errors.Is] that do not correspond to one [Code].
var (
	// ErrOutcomeUnknown matches every error whose certainty is [Unknown].
	ErrOutcomeUnknown = errors.New("holdfast: outcome unknown")
	// ErrSessionLost matches ErrSessionUnknown and ErrSessionExpired, and the error of a call whose
	// context has ended with a session. The session's locks are lost.
	ErrSessionLost = errors.New("holdfast: session lost")
	// ErrQuotaExceeded matches an ErrResourceExhausted that a quota has caused.
	ErrQuotaExceeded = errors.New("holdfast: quota exceeded")
	// ErrClosed means that the application has closed the client, the watcher or the producer, or
	// released the lock.
	ErrClosed = errors.New("holdfast: closed")
)

var codeNames = map[Code]string{
	ErrCanceled: "canceled", ErrLockUnavailable: "lock_unavailable",
	ErrBadFrame: "bad_frame", ErrBadRequest: "bad_request",
	ErrUnsupportedVersion: "unsupported_version", ErrWrongCluster: "wrong_cluster",
	ErrTooLarge: "too_large", ErrUnauthenticated: "unauthenticated",
	ErrPermissionDenied: "permission_denied", ErrNotLeader: "not_leader",
	ErrUnavailable: "unavailable", ErrTimeout: "timeout", ErrLeadershipLost: "leadership_lost",
	ErrShuttingDown: "shutting_down", ErrTooManyRequests: "too_many_requests",
	ErrResourceExhausted: "resource_exhausted", ErrUpgradePending: "upgrade_pending",
	ErrSessionUnknown: "session_unknown", ErrSessionExpired: "session_expired",
	ErrSequenceStale: "sequence_stale", ErrSequenceTooFar: "sequence_too_far",
	ErrNotHolder: "not_holder", ErrSequenceReused: "sequence_reused",
	ErrTokenPassed: "token_passed", ErrLimitDiffers: "limit_differs", ErrCompacted: "compacted",
	ErrFutureRevision: "future_revision", ErrConditionFailed: "condition_failed",
	ErrNotACounter: "not_a_counter", ErrNotEmpty: "not_empty", ErrInternal: "internal",
	ErrCorrupt: "corrupt", ErrFenced: "fenced", ErrMessagesMissed: "messages_missed",
}

// CertaintyOf returns whether the call that returned err took effect: [Done] for nil, and [Unknown]
// for an error that does not come from this package.
func CertaintyOf(err error) Certainty {
	if err == nil {
		return Done
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Certainty
	}
	return Unknown
}

// LastPositionOf returns the last position of the log if err is the failure of an [ExpectLast]. It
// returns false for any other error, including a failed condition on a key.
func LastPositionOf(err error) (position uint64, ok bool) {
	if e, ok := errors.AsType[*Error](err); ok && e.lastPosition != nil {
		return *e.lastPosition, true
	}
	return 0, false
}

// Error returns the message, the code and the certainty.
func (e *Error) Error() string {
	return fmt.Sprintf("holdfast: %s (%v, outcome: %v)", e.Message, e.Code, e.Certainty)
}

// Unwrap returns the underlying error, such as that of a context or a socket, if there is one.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether target is the error's code or one of the categories that it belongs to.
func (e *Error) Is(target error) bool {
	switch target {
	case e.Code:
		return true
	case ErrOutcomeUnknown:
		return e.Certainty == Unknown
	case ErrSessionLost:
		return e.Code.endsSession()
	case ErrQuotaExceeded:
		return e.Code == ErrResourceExhausted && strings.HasPrefix(e.Message, "quota exceeded: ")
	}
	return false
}

// String returns "not done", "done" or "unknown".
func (c Certainty) String() string {
	switch c {
	case NotDone:
		return "not done"
	case Done:
		return "done"
	}
	return "unknown"
}

// Error returns the name of the code in the protocol, such as "not_leader".
func (c Code) Error() string {
	if name, ok := codeNames[c]; ok {
		return name
	}
	return fmt.Sprintf("code %d", uint16(c))
}

// retryable reports whether another node or a later attempt may succeed.
func (c Code) retryable() bool { return ErrNotLeader <= c && c <= ErrTooManyRequests }

// fromLog reports whether the code results from executing the request, so that it holds for all
// attempts of a request in a session.
func (c Code) fromLog() bool {
	switch c {
	case ErrNotHolder, ErrTokenPassed, ErrLimitDiffers, ErrConditionFailed, ErrNotACounter:
		return true
	}
	return false
}

func (c Code) endsSession() bool { return c == ErrSessionUnknown || c == ErrSessionExpired }

// notDone returns an error for a request that had no effect.
func notDone(code Code, format string, args ...any) *Error {
	return &Error{Code: code, Certainty: NotDone, Message: fmt.Sprintf(format, args...)}
}

// closedError returns an error that matches ErrClosed.
func closedError(message string) *Error {
	return &Error{Code: ErrShuttingDown, Certainty: NotDone, Message: message, cause: ErrClosed}
}

// contextError returns the error for a wait that ctx has ended.
func contextError(ctx context.Context, certainty Certainty, waitingFor string) *Error {
	code, cause := ErrCanceled, ctx.Err()
	if cause == context.DeadlineExceeded {
		code = ErrTimeout
	}
	message := cause.Error() + " while waiting for " + waitingFor
	if reason := context.Cause(ctx); reason != cause {
		// The reason belongs to another operation, so errors.Is must not report its certainty.
		message += ": " + reason.Error()
		if errors.Is(reason, ErrSessionLost) {
			cause = errors.Join(cause, ErrSessionLost)
		}
	}
	return &Error{Code: code, Certainty: certainty, Message: message, cause: cause}
}

// causeOf returns why one of the client's own contexts has ended.
func causeOf(scope context.Context) *Error {
	if e, ok := errors.AsType[*Error](context.Cause(scope)); ok {
		return e
	}
	return closedError("the client is closed")
}

// with returns a copy of e with another certainty. Calls share errors, so none is ever modified.
func (e *Error) with(certainty Certainty) *Error {
	changed := *e
	changed.Certainty = certainty
	return &changed
}
