//! The sets of messages that may reach each member in the model checker. A set only grows, because
//! a message may arrive late and any number of times.

use raft::{Message, NodeId};

use super::map::Map;
use super::member::{Input, fingerprint};
use super::space::{MEMBERS, at_of};

const WORDS: usize = 16;

/// A set of messages to one member, as a bit set of message numbers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Mail([u64; WORDS]);

/// The ID of an interned message set: the messages that may reach one member in the model checker.
pub(crate) type MailId = u32;

impl Mail {
    pub(crate) fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    pub(crate) fn extend(&mut self, more: &Mail) {
        self.0.iter_mut().zip(more.0).for_each(|(word, more)| *word |= more);
    }

    fn holds(&self, other: &Mail) -> bool {
        self.0.iter().zip(other.0).all(|(word, other)| other & !word == 0)
    }

    /// The message numbers in ascending order.
    pub(crate) fn numbers(self) -> impl Iterator<Item = usize> {
        self.0.into_iter().enumerate().flat_map(|(at, mut word)| {
            std::iter::from_fn(move || {
                let bit = word.trailing_zeros() as usize;
                word &= word.wrapping_sub(1);
                (bit < 64).then_some(64 * at + bit)
            })
        })
    }
}

/// Interns all messages and message sets seen so far.
pub(crate) struct Mails {
    /// The messages, indexed by receiver and message number.
    messages: [Vec<(NodeId, Message)>; MEMBERS],
    numbers: Map<u128, usize>,
    sets: Vec<Mail>,
    ids: Map<Mail, MailId>,
    unions: Map<(MailId, MailId), MailId>,
    renamed: Map<(MailId, u64), MailId>,
    permutations: Vec<[NodeId; MEMBERS]>,
}

/// The ID of the empty message set, which means that no message can reach the member.
pub(crate) const NO_MAIL: MailId = 0;

impl Mails {
    pub(crate) fn new() -> Mails {
        let permutations = [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]];
        let mut mails = Mails {
            messages: [const { Vec::new() }; MEMBERS],
            numbers: Map::default(),
            sets: Vec::new(),
            ids: Map::default(),
            unions: Map::default(),
            renamed: Map::default(),
            permutations: permutations.map(|names| names.map(NodeId)).to_vec(),
        };
        assert_eq!(mails.id(Mail::default()), NO_MAIL);
        mails
    }

    /// Every permutation of the node IDs: `names[n - 1]` is the new ID of node `n`. The first
    /// permutation is the identity.
    pub(crate) fn permutations(&self) -> &[[NodeId; MEMBERS]] {
        &self.permutations
    }

    /// Interns a message and returns its number among the messages to its receiver.
    pub(crate) fn number(&mut self, from: NodeId, to: NodeId, message: Message) -> usize {
        let messages = &mut self.messages[at_of(to)];
        *self.numbers.entry(fingerprint(&(from, to, &message))).or_insert_with(|| {
            assert!(messages.len() < 64 * WORDS, "too many messages for the sets");
            messages.push((from, message));
            messages.len() - 1
        })
    }

    pub(crate) fn message(&self, to: NodeId, number: usize) -> (NodeId, &Message) {
        let (from, message) = &self.messages[at_of(to)][number];
        (*from, message)
    }

    pub(crate) fn input(&self, to: NodeId, number: usize) -> Input {
        let (from, message) = self.message(to, number);
        Input::Hear { from, message: message.clone() }
    }

    pub(crate) fn mail(&self, id: MailId) -> &Mail {
        &self.sets[id as usize]
    }

    pub(crate) fn id(&mut self, mail: Mail) -> MailId {
        let sets = &mut self.sets;
        *self.ids.entry(mail).or_insert_with(|| {
            sets.push(mail);
            u32::try_from(sets.len() - 1).unwrap()
        })
    }

    pub(crate) fn union(&mut self, a: MailId, b: MailId) -> MailId {
        if a == b || b == NO_MAIL {
            return a;
        }
        if let Some(&union) = self.unions.get(&(a, b)) {
            return union;
        }
        let mut union = *self.mail(a);
        union.extend(self.mail(b));
        let union = self.id(union);
        self.unions.insert((a, b), union);
        union
    }

    /// Whether set `a` is a superset of set `b`.
    pub(crate) fn holds(&self, a: MailId, b: MailId) -> bool {
        a == b || self.mail(a).holds(self.mail(b))
    }

    /// Applies a permutation of node IDs to `mail`, a set of messages addressed to `to`. Returns
    /// the ID of the resulting set.
    pub(crate) fn renamed(&mut self, to: NodeId, mail: MailId, permutation: usize) -> MailId {
        let key = (mail, to.0 << 32 | permutation as u64);
        if let Some(&renamed) = self.renamed.get(&key) {
            return renamed;
        }
        let names = self.permutations[permutation];
        let mut renamed = Mail::default();
        for number in self.mail(mail).numbers() {
            let (from, message) = self.messages[at_of(to)][number].clone();
            renamed.insert(self.number(names[at_of(from)], names[at_of(to)], message));
        }
        let renamed = self.id(renamed);
        self.renamed.insert(key, renamed);
        renamed
    }
}
