//! The input queue of the replica thread.
//!
//! Invariants:
//! - Commands leave the queue in the order of their arrival.
//! - Commands never delay other inputs. The replica's scheduler queues those that exceed a turn.
//! - Nothing is [held](Inbox::hold) while an input other than a command, a read or a Raft message is
//!   queued.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use replica::Input;
use replica::peer_message::PeerMessage;
use state::mutant::{self, Mutant};

pub use self::batching::Batching;

mod batching;

/// Commands of this total size are not held, because a larger batch would save little.
const BATCH_BYTES: usize = 64 << 10;

/// The replica's input queue: any thread pushes, and the replica thread takes. The queue itself is
/// unbounded; each connection's in-flight window limits client requests.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
}

/// A selection of the kinds of requests that the [`Inbox`] can hold.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Kinds {
    /// Local and forwarded commands.
    pub commands: bool,
    /// Requests for a read index.
    pub reads: bool,
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    totals: Totals,
    hold: Kinds,
    /// The task that waits for an input.
    waker: Option<Waker>,
}

/// A summary of the queued inputs.
#[derive(Default)]
struct Totals {
    command_bytes: usize,
    has_reads: bool,
    has_raft_messages: bool,
    has_others: bool,
}

impl Inbox {
    /// Appends one input.
    pub fn push(&self, input: Input) {
        self.update(|queue| {
            queue.totals.add(&input);
            queue.inputs.push(input);
        });
    }

    /// Appends all of `inputs`, leaving the vector empty.
    pub fn push_all(&self, inputs: &mut Vec<Input>) {
        if inputs.is_empty() {
            return;
        }
        self.update(|queue| {
            for input in &*inputs {
                queue.totals.add(input);
            }
            queue.inputs.append(inputs);
        });
    }

    /// Keeps requests of these kinds queued, without waking the replica, until the next call. The
    /// caller must end every hold after a bounded time.
    pub fn hold(&self, hold: Kinds) {
        self.update(|queue| queue.hold = hold);
    }

    /// Moves the inputs for the replica's next event-loop iteration to `into`, which must be empty.
    /// Held requests stay queued.
    pub fn take(&self, into: &mut Vec<Input>) {
        assert!(into.is_empty());
        self.queue.lock().take(into);
    }

    /// Returns whether [`Inbox::take`] would return nothing.
    pub fn is_empty(&self) -> bool {
        !self.queue.lock().is_ready()
    }

    /// Waits until [`Inbox::take`] would return an input. Only one task may wait at a time.
    pub async fn filled(&self) {
        poll_fn(|cx| self.poll_filled(cx)).await;
    }

    /// Polls for the end of [`Inbox::filled`].
    pub fn poll_filled(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.is_ready() {
            return Poll::Ready(());
        }
        queue.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        Poll::Pending
    }

    /// Changes the queue, and wakes the replica thread unless a wake-up is already pending.
    fn update(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = self.queue.lock();
        change(&mut queue);
        let waker = if queue.is_ready() { queue.waker.take() } else { None };
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Queue {
    /// Returns the kinds of queued requests that stay queued.
    fn held(&self) -> Kinds {
        let Totals { command_bytes, has_reads, has_others, .. } = self.totals;
        Kinds {
            commands: self.hold.commands
                && (1..BATCH_BYTES).contains(&command_bytes)
                && !has_others,
            reads: self.hold.reads && has_reads && !has_others,
        }
    }

    fn is_ready(&self) -> bool {
        let (totals, held) = (&self.totals, self.held());
        totals.has_raft_messages
            || totals.has_others
            || (totals.command_bytes > 0 && !held.commands)
            || (totals.has_reads && !held.reads)
    }

    /// Takes all inputs that are not held.
    fn take(&mut self, into: &mut Vec<Input>) {
        if !self.is_ready() {
            return;
        }
        let held = self.held();
        if held == Kinds::default() {
            std::mem::swap(&mut self.inputs, into);
        } else {
            let is_held = |input: &Input| {
                held.commands && command_bytes(input) > 0 || held.reads && is_read(input)
            };
            into.extend(self.inputs.extract_if(.., |input| !is_held(input)));
            if mutant::is(Mutant::HeldCommandOvertaken) && held.commands {
                self.inputs.rotate_left(1);
            }
        }
        let command_bytes = if held.commands { self.totals.command_bytes } else { 0 };
        self.totals = Totals { command_bytes, has_reads: held.reads, ..Totals::default() };
        assert_eq!(self.inputs.is_empty(), held == Kinds::default(), "only held requests stay");
    }
}

impl Kinds {
    /// Returns the kinds of requests among `inputs`.
    pub fn of(inputs: &[Input]) -> Kinds {
        Kinds {
            commands: inputs.iter().any(|input| command_bytes(input) > 0),
            reads: inputs.iter().any(is_read),
        }
    }
}

impl Totals {
    fn add(&mut self, input: &Input) {
        match (command_bytes(input), input) {
            (0, Input::Read(_)) => self.has_reads = true,
            (0, Input::Peer { message: PeerMessage::Raft(_), .. }) => self.has_raft_messages = true,
            (0, _) => self.has_others = true,
            (bytes, _) => self.command_bytes += bytes,
        }
    }
}

fn is_read(input: &Input) -> bool {
    matches!(input, Input::Read(_))
}

/// Returns the size of the local or forwarded commands in `input`.
fn command_bytes(input: &Input) -> usize {
    if let Input::Propose(proposal) = input {
        proposal.command.len()
    } else if let Input::Peer { message: PeerMessage::Relay { relay, .. }, .. } = input {
        relay.command_bytes()
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use protocol::IfNotLeader;
    use raft::{Link, Message, NodeId, Term};
    use replica::{ClientId, Proposal, ReplyTo, SpaceNeed};

    use super::*;

    const ALL: Kinds = Kinds { commands: true, reads: true };

    fn command(request: u64, bytes: usize) -> Input {
        Input::Propose(Proposal {
            reply_to: ReplyTo::new(ClientId(1), request),
            if_not_leader: IfNotLeader::Refuse,
            command: vec![7; bytes].into(),
            room: SpaceNeed::Needs,
            wait: None,
            level: 0,
            party: 0,
        })
    }

    fn read() -> Input {
        Input::Read(ReplyTo::new(ClientId(1), 0))
    }

    fn raft_message() -> Input {
        let message = Message::ReadReply { term: Term(1), request: 1, index: None };
        Input::Peer { from: NodeId(2), link: Link(1), message: PeerMessage::Raft(message) }
    }

    /// Takes turns until the inbox has nothing to return, and describes their inputs.
    fn turns(inbox: &Inbox) -> Vec<String> {
        let name = |input: &Input| {
            if let Input::Propose(proposal) = input {
                return proposal.reply_to.request.to_string();
            }
            if is_read(input) { "read" } else { "other" }.to_owned()
        };
        let mut turns = Vec::new();
        loop {
            let (was_empty, mut inputs) = (inbox.is_empty(), Vec::new());
            inbox.take(&mut inputs);
            assert_eq!(inputs.is_empty(), was_empty);
            if was_empty {
                return turns;
            }
            turns.push(inputs.iter().map(name).collect::<Vec<_>>().join(" "));
        }
    }

    #[test]
    fn raft_messages_pass_held_requests_and_commands_keep_their_order() {
        let inbox = Inbox::default();
        inbox.hold(ALL);
        inbox.push_all(&mut vec![command(0, 9), read(), raft_message(), command(1, 9)]);
        assert_eq!(turns(&inbox), ["other"]);
        inbox.push(command(2, 9));
        inbox.hold(Kinds { commands: false, ..ALL });
        assert_eq!(turns(&inbox), ["0 1 2"]);
        inbox.push(command(3, 9));
        inbox.hold(Kinds { reads: false, ..ALL });
        assert_eq!(turns(&inbox), ["read"]);
    }

    #[test]
    fn full_batch_is_not_held() {
        let inbox = Inbox::default();
        inbox.hold(ALL);
        inbox.push(command(0, BATCH_BYTES - 1));
        assert!(turns(&inbox).is_empty());
        inbox.push(command(1, 1));
        assert_eq!(turns(&inbox), ["0 1"]);
    }

    #[test]
    fn stop_does_not_pass_held_requests() {
        let inbox = Inbox::default();
        inbox.hold(ALL);
        inbox.push_all(&mut vec![command(0, 9), read(), Input::Stop]);
        assert_eq!(turns(&inbox), ["0 read other"]);
    }

    #[test]
    fn held_requests_wake_the_replica_once_when_the_hold_ends() {
        struct Count(AtomicUsize);
        impl Wake for Count {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let (inbox, count) = (Inbox::default(), Arc::new(Count(AtomicUsize::new(0))));
        let (waker, mut filled) = (Waker::from(Arc::clone(&count)), pin!(inbox.filled()));
        let mut cx = Context::from_waker(&waker);
        inbox.hold(ALL);
        for request in 0..64 {
            assert!(filled.as_mut().poll(&mut cx).is_pending());
            inbox.push_all(&mut vec![command(request, 9), read()]);
        }
        assert_eq!(count.0.load(Ordering::Relaxed), 0);
        inbox.hold(Kinds::default());
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(filled.poll(&mut cx).is_ready());
    }
}
