// Package holdfast is the client of holdfast, a replicated log database with keys, transactions,
// watches and locks.
//
// Create one [Client] with [New], and share it among all goroutines. Concurrent calls share writes
// to the socket and entries of the cluster's log, so throughput rises with concurrency. They can
// take effect in any order. No method retains or modifies a slice after it has returned.
//
// # Timeouts and retries
//
// A call ends with its context or, if the context has no deadline, after [Config.Timeout]. Until
// then, the client finds the leader and retries wherever that is safe. Only watches, lock waits and
// the waits of a [LogReader] have no default timeout, and a [Producer] has its own.
//
// # Errors
//
// Every error is an [*Error], whose [Certainty] states whether the request took effect. If the
// reply to a write is lost, the write fails with [ErrOutcomeUnknown]. A [Session] instead resends
// the write, which the cluster executes exactly once.
//
// # Locks
//
// A [Lock] has a context that ends as soon as the lock may be lost. A paused process can still act
// after that, so protect data with the lock's fencing token too.
//
// # Overload
//
// Calls that the cluster or the link cannot take yet wait in the client. A call that could no
// longer meet its deadline fails with [ErrTimeout] without being sent, or at once with
// [ErrTooManyRequests] if the queue is already too long. Keep-alives, lock requests and watches
// have their own connections, so they do not wait in that queue.
package holdfast
