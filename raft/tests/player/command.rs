//! One line of a scenario: a verb, words, and options of the form `name=value`.

use std::str::FromStr;

use raft::{LogIndex, Membership, NodeId, Quorums, Term, Voters};

pub(crate) struct Command<'a> {
    pub(crate) verb: &'a str,
    pub(crate) words: Vec<&'a str>,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> Command<'a> {
    /// Parses a line. Everything after ` #` is a comment.
    pub(crate) fn parse(line: &'a str) -> Command<'a> {
        let line = line.split(" #").next().unwrap_or_default();
        let mut words = line.split_whitespace();
        let verb = words.next().expect("a command begins with its verb");
        let (options, words): (Vec<&str>, Vec<&str>) = words.partition(|word| word.contains('='));
        let options = options.into_iter().filter_map(|option| option.split_once('=')).collect();
        Command { verb, words, options }
    }

    pub(crate) fn option(&self, name: &str) -> Option<&'a str> {
        self.options.iter().find(|option| option.0 == name).map(|option| option.1)
    }

    /// Parses the word at position `at` as a number.
    pub(crate) fn number<T: FromStr>(&self, at: usize) -> Option<T> {
        self.words.get(at).map(|word| number(word))
    }

    /// The node that the command is for.
    pub(crate) fn node(&self) -> u64 {
        self.number(0).expect("the command names a node")
    }

    /// The nodes that the command names, or `all` if it names none.
    pub(crate) fn nodes(&self, all: Vec<u64>) -> Vec<u64> {
        self.words.first().map_or(all, |word| numbers(word))
    }

    /// Builds a membership from the options `voters=`, `quorums=ELECT/COMMIT` and `learners=`.
    pub(crate) fn membership(&self, otherwise: &[u64]) -> Membership {
        let ids = self.option("voters").map_or(otherwise.to_vec(), numbers);
        let learners = self.option("learners").map_or(Vec::new(), numbers);
        let mut voters = Voters::by_majority(ids.into_iter().map(NodeId));
        if let Some((election, commit)) = self.option("quorums").and_then(|q| q.split_once('/')) {
            voters.quorums = Quorums { election: number(election), commit: number(commit) };
        }
        let learners = learners.into_iter().map(NodeId).collect();
        Membership { voters, learners, ..Membership::default() }
    }
}

pub(crate) fn number<T: FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("`{text}` is not a number"))
}

/// Parses a list such as `1,2,3`.
pub(crate) fn numbers(text: &str) -> Vec<u64> {
    text.split(',').map(number).collect()
}

/// Parses an inclusive range such as `4..7`, or a single index such as `4`.
pub(crate) fn range(text: &str) -> (LogIndex, LogIndex) {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    (LogIndex(number(first)), LogIndex(number(last)))
}

/// Parses a run of entries in trace notation, such as `t1/1..10`.
pub(crate) fn run(text: &str) -> (Term, LogIndex, LogIndex) {
    let (term, indices) = text.split_once('/').expect("entries are written t1/1..10");
    let (first, last) = range(indices);
    (Term(number(term.trim_start_matches('t'))), first, last)
}
