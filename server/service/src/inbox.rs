//! The one queue into the replica's thread.

use parking_lot::Mutex;
use replica::Input;
use replica::peer_message::PeerMessage;
use tokio::sync::Notify;

/// A turn gets about so many bytes of commands. More would take so long that the others miss their leader's
/// heartbeats, at least where it has a part of a core.
const TURN_BYTES: usize = 1 << 20;

/// Filled by any thread, emptied by the replica's. What clients put in is bounded by their
/// connections' windows.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    /// Of the commands among them.
    command_bytes: usize,
}

impl Queue {
    /// The commands that fit one turn, and everything else: what peers say must not wait.
    fn take_turn(&mut self, into: &mut Vec<Input>) {
        let mut taken_bytes = 0;
        for input in std::mem::take(&mut self.inputs) {
            let bytes = command_bytes(&input);
            // Commands keep their order.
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
    /// Adds one.
    pub fn push(&self, input: Input) {
        let mut queue = self.queue.lock();
        let was_empty = queue.inputs.is_empty();
        queue.command_bytes += command_bytes(&input);
        queue.inputs.push(input);
        drop(queue);
        self.wake_if(was_empty);
    }

    /// Adds all and leaves `inputs` empty.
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

    /// Takes everything for the next turn, into an empty vector. Of many large commands some stay.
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

    /// Whether nothing is left to take.
    pub fn is_empty(&self) -> bool {
        self.queue.lock().inputs.is_empty()
    }

    /// Waits until there is something to take.
    pub async fn filled(&self) {
        while self.is_empty() {
            self.filled.notified().await;
        }
    }

    /// A queue that was not empty has a wake-up under way already.
    fn wake_if(&self, was_empty: bool) {
        if was_empty {
            self.filled.notify_one();
        }
    }
}

/// Of a client here, or of another node.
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

    /// 200 MiB of values came at once, and went into one turn: until it was over the leader said
    /// nothing, and the others elected another one.
    #[test]
    fn burst_of_large_commands_takes_several_turns_and_peers_are_heard_in_the_first() {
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
