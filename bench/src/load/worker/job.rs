//! The interface between a worker, which owns a connection, and the job that generates the worker's
//! requests.

use protocol::Response;

use crate::error::Failure;
use crate::targets::Link;

/// The result of asking a job for its next request. A worker asks once for each free request slot;
/// a slot holds at most one request in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// The job queued a request.
    Sent {
        /// The request's ID on the connection.
        id: u64,
        /// The request's scheduled start, in nanoseconds.
        start_ns: u64,
    },
    /// The job has no request for this request slot now, but may have one for another slot.
    Idle,
    /// The job has no request for any request slot now.
    AllIdle,
}

/// A request that has succeeded or failed.
#[derive(Debug)]
pub struct Completed {
    /// The index of the request slot that the request occupied. A worker has one slot per request
    /// that it may have in flight.
    pub slot: u32,
    /// The request's scheduled start, in nanoseconds.
    pub start_ns: u64,
    /// The time at which the request was sent, in nanoseconds.
    pub sent_ns: u64,
    /// The time at which the request completed, in nanoseconds.
    pub end_ns: u64,
    /// The ID of the node that received the request.
    pub node: u64,
    /// The response, which is never [`Response::Error`], or the reason for the failure.
    pub result: Result<Response, Failure>,
}

/// Generates the requests of one worker. The worker has a fixed number of request slots, each with
/// at most one operation in flight.
pub trait Job {
    /// Queues the job's next request on `link`. `slot` is the index of the worker's free request
    /// slot that the request will occupy.
    fn next(&mut self, slot: u32, now: u64, link: &mut dyn Link) -> Next;

    /// Handles a completed request. Returns the number of operations that it completes, for
    /// progress reporting.
    fn finished(&mut self, done: Completed) -> u64;

    /// Whether the job has finished. Called only while no request is in flight or the worker cannot
    /// connect.
    fn is_over(&self, now: u64) -> bool;

    /// Queues a session keep-alive if one is due. Returns `(slot, request ID)`, where `slot` is the
    /// worker's request slot that owns the session. The keep-alive does not occupy that slot.
    fn submit_keep_alive(&mut self, _now: u64, _link: &mut dyn Link) -> Option<(u32, u64)> {
        None
    }

    /// Handles the result of a keep-alive request.
    fn keep_alive_finished(&mut self, _slot: u32, _result: Result<Response, Failure>) {}
}
