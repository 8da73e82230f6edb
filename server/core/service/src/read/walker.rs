//! Walks the operations of a transaction in execution order, and assembles their nested results.
//!
//! The walker knows the branches and their numbering, which follows the state machine: every branch
//! operation has a number in encoding order, whether it runs or not. A [`ResultBuilder`] knows the
//! operations and results of one API.

use protocol::Error;
use smallvec::SmallVec;

/// Evaluates the single operations of one API.
pub(super) trait ResultBuilder {
    type Operation;
    type Result;

    /// Returns the `then` and `otherwise` lists if `operation` is a branch operation.
    fn branches(operation: &Self::Operation) -> Option<[&[Self::Operation]; 2]>;

    /// Starts or continues `operation`. `branch` is the operation's number if it is a branch
    /// operation.
    fn evaluate(
        &mut self,
        operation: &Self::Operation,
        branch: u32,
    ) -> Result<Evaluation<Self::Result>, Error>;

    /// Returns the result of a branch operation, given the results of the list that ran.
    fn branch_result(&self, held: bool, results: Vec<Self::Result>) -> Self::Result;
}

/// The result of [`ResultBuilder::evaluate`].
pub(super) enum Evaluation<R> {
    Result(R),
    /// Whether the conditions of a branch operation hold.
    Branch(bool),
    /// The step must end. The next step evaluates the same operation again.
    Paused,
}

/// The position of a walk, and the results so far.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Walker<R> {
    /// The branch operations that have started and not finished, outermost first.
    frames: SmallVec<Frame<R>, 1>,
    /// The number of the next branch operation.
    next_branch: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Frame<R> {
    held: bool,
    /// The results of the list that runs. Their number is the position in that list.
    results: Vec<R>,
}

impl<R> Walker<R> {
    pub(super) fn new() -> Walker<R> {
        Walker { frames: SmallVec::new(), next_branch: 0 }
    }

    /// Returns the result of an outermost operation, or `None` if the builder has paused. The
    /// caller then continues with the same operation.
    pub(super) fn walk<B: ResultBuilder<Result = R>>(
        &mut self,
        operation: &B::Operation,
        builder: &mut B,
    ) -> Result<Option<R>, Error> {
        self.walk_nested(operation, 0, builder)
    }

    /// Iterates over the results so far of the unfinished branch operations, outermost first.
    pub(super) fn nested_results(&mut self) -> impl Iterator<Item = &mut [R]> {
        self.frames.iter_mut().map(|frame| frame.results.as_mut_slice())
    }

    fn walk_nested<B: ResultBuilder<Result = R>>(
        &mut self,
        operation: &B::Operation,
        depth: usize,
        builder: &mut B,
    ) -> Result<Option<R>, Error> {
        let [then, otherwise] = B::branches(operation).unwrap_or_default();
        if depth == self.frames.len() {
            let held = match builder.evaluate(operation, self.next_branch)? {
                Evaluation::Result(result) => return Ok(Some(result)),
                Evaluation::Paused => return Ok(None),
                Evaluation::Branch(held) => held,
            };
            self.next_branch += 1 + if held { 0 } else { count_branches::<B>(then) };
            let results = Vec::with_capacity(if held { then.len() } else { otherwise.len() });
            self.frames.push(Frame { held, results });
        }
        let held = self.frames[depth].held;
        let taken = if held { then } else { otherwise };
        for nested in &taken[self.frames[depth].results.len()..] {
            let Some(result) = self.walk_nested(nested, depth + 1, builder)? else {
                return Ok(None);
            };
            self.frames[depth].results.push(result);
        }
        self.next_branch += if held { count_branches::<B>(otherwise) } else { 0 };
        let frame = self.frames.pop().expect("the operation has a frame");
        assert_eq!(self.frames.len(), depth, "nested operations finish first");
        Ok(Some(builder.branch_result(held, frame.results)))
    }
}

/// Counts the branch operations, including nested ones.
fn count_branches<B: ResultBuilder>(operations: &[B::Operation]) -> u32 {
    let branches = operations.iter().filter_map(B::branches);
    branches.map(|lists| 1 + lists.into_iter().map(count_branches::<B>).sum::<u32>()).sum()
}
