//! What those who watch were told last, for others who watch the same.
//!
//! Many who follow the same keys go on from the same moment. Each of them would go through all changes since then, whatever
//! keys they are of, and lock the state meanwhile. What has happened between two moments stays as it is, so one look will do.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::{Event, EventRef, Response, Watch};

/// So many answers are kept,
const ANSWERS_MAX: usize = 16;
/// and none that is longer.
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// The newest answers to watches, by what was asked.
#[derive(Debug, Default)]
pub(crate) struct Told(Mutex<VecDeque<(Watch, Arc<Response>)>>);

impl Told {
    /// What somebody else was answered who had asked the same, if there is such an answer.
    pub(crate) fn to(&self, watch: &Watch) -> Option<Arc<Response>> {
        let answers = self.0.lock();
        answers.iter().find(|(pending, _)| pending == watch).map(|(_, answer)| Arc::clone(answer))
    }

    /// Keeps an answer. Nobody asks twice for all that has happened until now.
    pub(crate) fn keep(&self, watch: &Watch, answer: Response) {
        let Response::Events { events, .. } = &answer else { return };
        let bytes = |event: &Event| EventRef::from(event).bytes();
        let is_short = events.iter().map(bytes).sum::<usize>() <= ANSWER_BYTES_MAX;
        if !watch.wait || watch.after.is_none() || !is_short {
            return;
        }
        let mut answers = self.0.lock();
        answers.truncate(ANSWERS_MAX - 1);
        answers.push_front((watch.clone(), Arc::new(answer)));
    }
}

#[cfg(test)]
mod tests {
    use protocol::{ChangePosition, KeyRange};

    use super::*;

    #[test]
    fn answer_is_given_again_to_who_asks_the_same_and_waits() {
        let told = Told::default();
        let answer =
            Response::Events { upto: ChangePosition::from(7), more: false, events: Vec::new() };
        let watch = |revision| Watch::after(KeyRange::key("a"), revision);
        let at_once = Watch { wait: false, ..watch(5) };
        for pending in [watch(5), at_once.clone(), Watch { after: None, ..watch(5) }] {
            told.keep(&pending, answer.clone());
        }
        assert!(told.to(&watch(6)).is_none() && told.to(&at_once).is_none());
        assert_eq!(told.to(&watch(5)).as_deref(), Some(&answer));
    }
}
