//! The keys and values of the simulated Kubernetes objects.

/// The prefix of all keys of the benchmark.
pub(super) const ROOT: &str = "/holdfast-bench/";
/// The length of every key. An object's number fills the part after the prefix.
const KEY_BYTES: usize = 60;

/// One kind of object. Its objects are numbered from 0.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub(super) prefix: String,
    pub(super) value_bytes: usize,
}

impl Resource {
    /// The watched resources that change: node leases, nodes and pods.
    pub(super) fn busy() -> [Resource; 3] {
        let sizes = [("leases", 500), ("nodes", 10 << 10), ("pods", 4 << 10)];
        sizes.map(|(name, value_bytes)| Resource::new(name, value_bytes))
    }

    /// Events, which API servers write but do not watch.
    pub(super) fn events() -> Resource {
        Resource::new("events", 600)
    }

    /// A watched resource without objects.
    pub(super) fn idle(number: usize) -> Resource {
        Resource::new(&format!("idle-{number}"), 0)
    }

    fn new(name: &str, value_bytes: usize) -> Resource {
        Resource { prefix: format!("{ROOT}{name}/"), value_bytes }
    }

    pub(super) fn key(&self, mut number: usize) -> [u8; KEY_BYTES] {
        let mut key = [b'0'; KEY_BYTES];
        key[..self.prefix.len()].copy_from_slice(self.prefix.as_bytes());
        for digit in key.iter_mut().rev() {
            if number == 0 {
                break;
            }
            *digit += u8::try_from(number % 10).expect("a digit is below ten");
            number /= 10;
        }
        key
    }

    /// The inverse of [`Resource::key`].
    pub(super) fn number(&self, key: &[u8]) -> Option<usize> {
        str::from_utf8(key.strip_prefix(self.prefix.as_bytes())?).ok()?.parse().ok()
    }

    /// Builds a value whose write is due at time 0.
    pub(super) fn value(&self) -> Vec<u8> {
        let mut value = vec![b'v'; self.value_bytes];
        set_due_ns(&mut value, 0);
        value
    }
}

/// Stores the time at which a write is due in the start of its value.
pub(super) fn set_due_ns(value: &mut [u8], due_ns: u64) {
    value[..size_of::<u64>()].copy_from_slice(&due_ns.to_le_bytes());
}

/// Returns the time that [`set_due_ns`] has stored.
pub(super) fn due_ns(value: &[u8]) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_le_bytes)
}

/// The mod revision of each object of a resource; 0 if the object does not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Revisions(Vec<i64>);

impl Revisions {
    pub(super) fn get(&self, number: usize) -> i64 {
        self.0.get(number).copied().unwrap_or(0)
    }

    pub(super) fn set(&mut self, number: usize, mod_revision: i64) {
        if number >= self.0.len() {
            self.0.resize(number + 1, 0);
        }
        self.0[number] = mod_revision;
    }
}

impl PartialEq for Revisions {
    fn eq(&self, other: &Revisions) -> bool {
        (0..self.0.len().max(other.0.len())).all(|number| self.get(number) == other.get(number))
    }
}
