//! A hierarchical queue that serves its flows by deficit round robin.
//!
//! A path of keys names a flow. Siblings share their parent's service equally, by cost. A flow that
//! has just become active goes ahead of the others for one small quantum, so that a client with one
//! small command does not wait for a round of large ones.
//!
//! An item has a cost when it is queued, and may get an additional *weight* when it leaves. Its flow
//! pays for that weight in later rounds.
//!
//! Invariants:
//! - The items of one flow leave in the order of their arrival.
//! - A child exists exactly while it has an item, and its key is then in `new` or in `old`.
//! - A flow has items or children, never both.

use std::collections::{BTreeMap, VecDeque};

/// The cost that a flow may spend per round. It matches one socket read, so that the replies of a
/// pipelining client stay batched.
const QUANTUM: usize = 64 << 10;
/// The cost that a newly active flow may spend ahead of the backlogged flows.
pub(super) const NEW_QUANTUM: usize = 16 << 10;
/// How far the new flows together may get ahead of the backlogged ones. Beyond it the two groups
/// alternate, so that many light flows cannot starve a heavy one.
const LEAD_MAX: usize = 256 << 10;

/// A queue of items, or of other flows.
#[derive(Debug)]
pub(super) struct Flow<T> {
    items: VecDeque<(usize, T)>,
    children: BTreeMap<u64, Flow<T>>,
    /// The children that are in their first quantum.
    new: VecDeque<u64>,
    /// The backlogged children, in the order of their next service.
    old: VecDeque<u64>,
    /// The cost that the new children may spend before a backlogged one is served.
    lead: usize,
    /// The cost of all queued items, including those of the children.
    cost: usize,
    /// The cost that this flow may spend before its parent moves on.
    deficit: usize,
    /// The weight that exceeded the deficit, and that later quanta must cover first.
    debt: usize,
}

/// The totals of the items that have left in one run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Served {
    pub(super) cost: usize,
    pub(super) weight: usize,
}

impl<T> Flow<T> {
    pub(super) fn new() -> Flow<T> {
        let (items, children, new, old) = Default::default();
        Flow { items, children, new, old, lead: LEAD_MAX, cost: 0, deficit: NEW_QUANTUM, debt: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cost == 0
    }

    /// The cost of the queued items of the flow at `path`.
    pub(super) fn cost_at(&self, path: &[u64]) -> usize {
        path.iter().try_fold(self, |flow, key| flow.children.get(key)).map_or(0, |flow| flow.cost)
    }

    /// Appends an item to the flow at `path`.
    pub(super) fn push(&mut self, path: &[u64], cost: usize, item: T) {
        assert!(cost > 0, "a flow without cost counts as empty");
        self.cost += cost;
        let Some((key, rest)) = path.split_first() else {
            return self.items.push_back((cost, item));
        };
        let child = self.children.entry(*key).or_insert_with(|| {
            self.new.push_back(*key);
            Flow::new()
        });
        child.push(rest, cost, item);
    }

    /// Appends the next items of one flow to `run`, and returns their totals. The cost is 0 only if
    /// the queue is empty.
    pub(super) fn pop_run(&mut self, run: &mut Vec<T>, weigh: &impl Fn(&T) -> usize) -> Served {
        self.serve(usize::MAX, run, weigh)
    }

    /// Like [`Flow::pop_run`], but serves nothing if the next item costs more than `allowance`.
    fn serve(
        &mut self,
        allowance: usize,
        run: &mut Vec<T>,
        weigh: &impl Fn(&T) -> usize,
    ) -> Served {
        let served = if self.children.is_empty() {
            self.serve_items(allowance, run, weigh)
        } else {
            self.serve_children(allowance, run, weigh)
        };
        self.cost -= served.cost;
        served
    }

    fn serve_items(
        &mut self,
        allowance: usize,
        run: &mut Vec<T>,
        weigh: &impl Fn(&T) -> usize,
    ) -> Served {
        let mut served = Served::default();
        while self
            .items
            .front()
            .is_some_and(|(it, _)| served.cost + served.weight + it <= allowance)
            && let Some((cost, item)) = self.items.pop_front()
        {
            served.cost += cost;
            served.weight += weigh(&item);
            run.push(item);
        }
        served
    }

    fn serve_children(
        &mut self,
        allowance: usize,
        run: &mut Vec<T>,
        weigh: &impl Fn(&T) -> usize,
    ) -> Served {
        loop {
            if self.old.is_empty() {
                self.lead = LEAD_MAX;
            } else if self.new.is_empty() {
                self.lead = self.lead.min(LEAD_MAX);
            }
            let is_new = !self.new.is_empty() && self.lead > 0;
            let order = if is_new { &mut self.new } else { &mut self.old };
            let key = *order.front().expect("every child is in one list");
            let child = self.children.get_mut(&key).expect("every listed key has a child");
            let served = child.serve(allowance.min(child.deficit), run, weigh);
            let spent = served.cost + served.weight;
            if spent > 0 {
                child.debt += spent.saturating_sub(child.deficit);
                child.deficit = child.deficit.saturating_sub(spent);
                if child.is_empty() {
                    order.pop_front();
                    self.children.remove(&key);
                }
                self.lead =
                    if is_new { self.lead.saturating_sub(spent) } else { self.lead + spent };
                return served;
            }
            if child.deficit > allowance {
                // This flow's own deficit is the obstacle, so the child keeps its place.
                return served;
            }
            child.deficit += QUANTUM.saturating_sub(child.debt);
            child.debt = child.debt.saturating_sub(QUANTUM);
            order.pop_front();
            self.old.push_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An item that records its user, its connection and its cost.
    type Item = ([u64; 2], usize);

    fn fill(queue: &mut Flow<Item>, path: [u64; 2], count: usize, cost: usize) {
        (0..count).for_each(|_| queue.push(&path, cost, (path, cost)));
    }

    fn pop<T>(queue: &mut Flow<T>, run: &mut Vec<T>) -> usize {
        queue.pop_run(run, &|_| 0).cost
    }

    /// Serves at least `total` cost, and returns the share of the matching items in percent.
    fn share(queue: &mut Flow<Item>, total: usize, matches: fn([u64; 2]) -> bool) -> usize {
        let (mut served, mut spent) = (Vec::new(), 0);
        while spent < total {
            spent += pop(queue, &mut served);
        }
        let own = served.iter().filter(|(path, _)| matches(*path)).map(|(_, cost)| cost);
        100 * own.sum::<usize>() / spent
    }

    #[test]
    fn light_flow_goes_first_beside_any_size_of_item_and_at_any_point_of_a_round() {
        for (cost, user) in [(1 << 10, 1), (1 << 10, 2), (1 << 20, 1), (1 << 20, 2)] {
            let mut queue = Flow::new();
            (0..16).for_each(|connection| fill(&mut queue, [1, connection], 512, cost));
            let mut run = Vec::new();
            // The bulk flows use up their own first quantum.
            (0..64).for_each(|_| assert!(pop(&mut queue, &mut run) > 0));
            for _ in 0..40 {
                fill(&mut queue, [user, 99], 1, 300);
                run.clear();
                pop(&mut queue, &mut run);
                assert_eq!(run, [([user, 99], 300)]);
                pop(&mut queue, &mut run);
            }
        }
    }

    #[test]
    fn users_get_equal_shares_whatever_their_connections_and_item_sizes() {
        let mut queue = Flow::new();
        (0..16).for_each(|connection| fill(&mut queue, [1, connection], 64, 1 << 20));
        fill(&mut queue, [2, 16], 8_000, 4 << 10);
        fill(&mut queue, [2, 17], 64, 1 << 20);
        assert!((47..=53).contains(&share(&mut queue, 32 << 20, |[user, _]| user == 2)));
        assert!((21..=29).contains(&share(&mut queue, 32 << 20, |[_, it]| it == 16)));
    }

    #[test]
    fn flow_pays_for_the_weight_of_its_items() {
        let (mut queue, mut served) = (Flow::new(), Vec::new());
        fill(&mut queue, [1, 0], 64, 300);
        fill(&mut queue, [1, 1], 8 << 10, 1 << 10);
        while served.len() < 4 << 10 {
            queue.pop_run(&mut served, &|([_, it], _): &Item| if *it == 0 { 1 << 20 } else { 0 });
        }
        assert!((4..=5).contains(&served.iter().filter(|([_, it], _)| *it == 0).count()));
    }

    #[test]
    fn light_flows_do_not_starve_a_heavy_one() {
        let mut queue = Flow::new();
        fill(&mut queue, [1, 0], 64, 1 << 20);
        (1..4_000).for_each(|connection| fill(&mut queue, [1, connection], 1, 8 << 10));
        assert!((45..=55).contains(&share(&mut queue, 32 << 20, |[_, it]| it == 0)));
    }

    #[test]
    fn every_item_leaves_once_and_in_the_order_of_its_flow() {
        let (mut queue, mut served) = (Flow::new(), Vec::new());
        for number in 0..3_000_u64 {
            let cost = 1 << (number * 7 % 21);
            queue.push(&[number % 3, number % 15], cost, number);
            if number % 10 == 0 {
                pop(&mut queue, &mut served);
            }
        }
        while pop(&mut queue, &mut served) > 0 {}
        assert!(queue.is_empty() && queue.children.is_empty());
        for flow in 0..15 {
            let own = served.iter().copied().filter(|number| number % 15 == flow);
            assert!(own.eq((flow..3_000).step_by(15)));
        }
    }
}
