//! Finds the first change of a revision without a search, during one pass over the change list.

/// For each revision of a contiguous range, the number of the first change at or after it.
#[derive(Clone, Default)]
pub(crate) struct Starts {
    first_revision: u64,
    numbers: Vec<u64>,
    /// For each block of `numbers` whose elements are consecutive, the first of them. A lookup in
    /// `numbers` misses the CPU's caches, but this table is small enough to stay in them.
    consecutive: Vec<Option<u64>>,
}

impl Starts {
    /// The most revisions without a change that the table stores in a row. It restarts after a
    /// longer gap, such as the one that a restore leaves, so it takes at most 32 bytes per change.
    const GAP_MAX: u64 = 3;
    const BLOCK: usize = 128;

    /// Records the next change of the history.
    pub(crate) fn push(&mut self, number: u64, revision: u64) {
        let end = self.first_revision + self.numbers.len() as u64;
        match revision.checked_sub(end) {
            None => {}
            Some(gap @ ..=Starts::GAP_MAX) => (0..=gap).for_each(|_| self.push_number(number)),
            Some(_) => {
                *self = Starts { first_revision: revision, ..Starts::default() };
                self.push_number(number);
            }
        }
    }

    fn push_number(&mut self, number: u64) {
        let offset = (self.numbers.len() % Starts::BLOCK) as u64;
        match self.consecutive.last_mut() {
            Some(first) if offset > 0 => *first = first.filter(|first| first + offset == number),
            _ => self.consecutive.push(Some(number)),
        }
        self.numbers.push(number);
    }

    /// Returns `None` for a revision outside the table.
    pub(crate) fn get(&self, revision: u64) -> Option<u64> {
        let at = usize::try_from(revision.checked_sub(self.first_revision)?).ok()?;
        let number = self.numbers.get(at)?;
        match self.consecutive[at / Starts::BLOCK] {
            Some(first) => Some(first + (at % Starts::BLOCK) as u64),
            None => Some(*number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the table ended at the first revision without a change, so that every lookup
    /// searched the change list.
    #[test]
    fn table_of_revisions_spans_short_gaps_and_restarts_after_long_ones() {
        let mut starts = Starts::default();
        for (number, revision) in (100..).zip([20, 20, 21, 24]) {
            starts.push(number, revision);
        }
        let found = [19, 20, 21, 22, 24, 25].map(|revision| starts.get(revision));
        assert_eq!(found, [None, Some(100), Some(102), Some(103), Some(103), None]);
        starts.push(104, 1 << 40);
        assert_eq!([24, 1 << 40].map(|revision| starts.get(revision)), [None, Some(104)]);
    }

    #[test]
    fn computed_starts_equal_the_stored_ones() {
        // A gap and a revision with two changes cancel out in the second block.
        let revisions = (0..600).filter(|it| *it != 140).flat_map(|it| [it, it]);
        let revisions = revisions.enumerate().filter(|(at, it)| at % 2 == 0 || *it == 150);
        let mut starts = Starts::default();
        (7..).zip(revisions).for_each(|(number, (_, revision))| starts.push(number, revision));
        let computed = starts.consecutive.iter().map(Option::is_some);
        assert!(computed.eq([true, false, true, true, true]));
        assert!((0..).map_while(|revision| starts.get(revision)).eq(starts.numbers.clone()));
    }
}
