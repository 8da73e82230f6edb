//! Records the steps of a command that have changed the cluster, so that a later failure does not
//! report the whole command as "not applied".

use std::cell::RefCell;

use protocol::Certainty;

use crate::outcome::Failure;

thread_local! {
    /// A command runs on one thread; see [`block_on`](crate::connect::block_on).
    static STEPS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records a step that stays in effect if the command fails later. `step` is a statement in the
/// past tense, such as "the leader accepted the removal of node 2".
pub fn record(step: impl Into<String>) {
    let step = step.into();
    STEPS.with_borrow_mut(|steps| {
        if !steps.contains(&step) {
            steps.push(step);
        }
    });
}

/// Adds the recorded steps to the failure of a command.
pub(crate) fn explain(failure: Failure) -> Failure {
    let steps = STEPS.take();
    if steps.is_empty() {
        return failure;
    }
    // Remove the certainty from the message, because it applies only to the last request.
    let (alone, after_code) =
        (format!(" ({})", Certainty::NotDone), format!(", {})", Certainty::NotDone));
    let cause = failure.message.replace(&alone, "").replace(&after_code, ")");
    let message = format!("{}, but the command did not finish: {cause}", steps.join(", and "));
    let advice = "check what has taken effect before you run the command again";
    let hint =
        failure.hint.as_ref().map_or_else(|| advice.to_owned(), |it| format!("{it}; {advice}"));
    Failure { message, ..failure }.hint(hint)
}

#[cfg(test)]
mod tests {
    use client::Error;

    use super::*;
    use crate::connect::block_on;
    use crate::outcome::Exit;

    /// Regression: `member add` said "not applied" when a read after the change timed out.
    #[test]
    fn failure_after_a_recorded_step_names_the_step_and_does_not_deny_it() {
        let fail = |certainty, steps: &[&str]| {
            let error = Error::Timeout { certainty, problem: "refused".to_owned() };
            let command = async {
                steps.iter().copied().for_each(record);
                Err::<(), _>(error.into())
            };
            block_on(command).unwrap_err()
        };
        let failure = fail(Certainty::NotDone, &["a was added", "b was added", "a was added"]);
        let message = "a was added, and b was added, but the command did not finish: request \
            timed out; last errors: refused";
        assert_eq!((failure.message.as_str(), failure.exit), (message, Exit::Unavailable));
        assert!(fail(Certainty::Unknown, &["a was added"]).message.contains("(outcome unknown)"));
        assert!(fail(Certainty::NotDone, &[]).message.contains("(not applied)"));
    }
}
