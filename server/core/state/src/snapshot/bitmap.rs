//! A set of small numbers, with one bit per number.

#[derive(Clone, Default)]
pub(crate) struct Bitmap(Vec<u64>);

impl Bitmap {
    /// Adds a number, and returns whether it was missing.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        let (word, bit) = place(number);
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        let was_missing = self.0[word] & bit == 0;
        self.0[word] |= bit;
        was_missing
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        let (word, bit) = place(number);
        self.0.get(word).is_some_and(|bits| bits & bit != 0)
    }
}

fn place(number: u64) -> (usize, u64) {
    let word = usize::try_from(number / 64).expect("the numbers count items in memory");
    (word, 1 << (number % 64))
}
