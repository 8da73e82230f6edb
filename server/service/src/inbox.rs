//! The input queue of the replica thread.

use parking_lot::Mutex;
use replica::Input;
use replica::peer_message::PeerMessage;
use tokio::sync::Notify;

/// Approximate limit on the command bytes that the replica takes in one turn (event-loop
/// iteration). A longer turn could delay the leader's heartbeats enough to start an election,
/// especially on a fraction of a CPU core.
const TURN_BYTES: usize = 1 << 20;

/// The replica's input queue: any thread pushes, and the replica thread takes. The queue itself is
/// unbounded; each connection's in-flight window limits client requests.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    /// Total size of the commands in `inputs`.
    command_bytes: usize,
}

impl Queue {
    /// Takes commands up to about [`TURN_BYTES`], and all other inputs, so that commands never
    /// delay peer messages.
    fn take_turn(&mut self, into: &mut Vec<Input>) {
        let mut taken_bytes = 0;
        for input in std::mem::take(&mut self.inputs) {
            let bytes = command_bytes(&input);
            // Once one command is deferred, all later commands are too, which preserves their
            // order.
            if bytes > 0 && taken_bytes >= TURN_BYTES {
                self.inputs.push(input);
            } else {
                taken_bytes += bytes;
                into.push(input);
            }
        }
        self.command_bytes -= taken_bytes;
    }
}

impl Inbox {
    /// Appends one input.
    pub fn push(&self, input: Input) {
        let mut queue = self.queue.lock();
        let was_empty = queue.inputs.is_empty();
        queue.command_bytes += command_bytes(&input);
        queue.inputs.push(input);
        drop(queue);
        self.wake_if(was_empty);
    }

    /// Appends all of `inputs`, leaving the vector empty.
    pub fn push_all(&self, inputs: &mut Vec<Input>) {
        if inputs.is_empty() {
            return;
        }
        let bytes: usize = inputs.iter().map(command_bytes).sum();
        let mut queue = self.queue.lock();
        let was_empty = queue.inputs.is_empty();
        queue.command_bytes += bytes;
        queue.inputs.append(inputs);
        drop(queue);
        self.wake_if(was_empty);
    }

    /// Moves the inputs for the replica's next event-loop iteration to `into`, which must be empty.
    /// Commands beyond about 1 MiB stay queued.
    pub fn take(&self, into: &mut Vec<Input>) {
        assert!(into.is_empty());
        let mut queue = self.queue.lock();
        if queue.command_bytes > TURN_BYTES {
            queue.take_turn(into);
        } else {
            std::mem::swap(&mut queue.inputs, into);
            queue.command_bytes = 0;
        }
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.queue.lock().inputs.is_empty()
    }

    /// Waits until the queue is not empty.
    pub async fn filled(&self) {
        while self.is_empty() {
            self.filled.notified().await;
        }
    }

    /// Wakes the replica thread. If the queue was not empty, a wake-up is already pending.
    fn wake_if(&self, was_empty: bool) {
        if was_empty {
            self.filled.notify_one();
        }
    }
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
    use bytes::Bytes;
    use protocol::IfNotLeader;
    use raft::{Link, NodeId};
    use replica::{ClientId, Proposal, ReplyTo, SpaceNeed};

    use super::*;

    /// Regression test: the replica took a burst of 200 MiB of values in one event-loop iteration.
    /// The leader sent no heartbeats during that iteration, and the followers elected a new leader.
    #[test]
    fn command_burst_spans_several_turns_and_does_not_delay_peer_messages() {
        let inbox = Inbox::default();
        let command = Bytes::from(vec![7; TURN_BYTES / 2]);
        for request in 0..5 {
            let (reply_to, command) = (ReplyTo::new(ClientId(1), request), command.clone());
            let proposal = Proposal {
                reply_to,
                if_not_leader: IfNotLeader::Refuse,
                command,
                room: SpaceNeed::Needs,
                wait: None,
                level: 0,
            };
            inbox.push(Input::Propose(proposal));
        }
        inbox.push(Input::PeerLost { peer: NodeId(2), link: Link(1) });
        let mut turns = Vec::new();
        while !inbox.is_empty() {
            let mut inputs = Vec::new();
            inbox.take(&mut inputs);
            let name = |input: &Input| {
                let Input::Propose(proposal) = input else { return "peer".to_owned() };
                proposal.reply_to.request.to_string()
            };
            turns.push(inputs.iter().map(name).collect::<Vec<_>>());
        }
        assert_eq!(turns, [vec!["0", "1", "peer"], vec!["2", "3"], vec!["4"]]);
    }
}
