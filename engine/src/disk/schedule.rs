//! The I/O scheduler, which decides which queued operation goes to the device next.
//!
//! Commits always go first. The other classes share the remaining bandwidth by weight, using a
//! stride scheduler that counts bytes. Each class has a limit on its in-flight operations and
//! bytes, and the bulk classes (all except commits and reads) also share a combined limit. The
//! limits bound the I/O ahead of a commit in the device queue, whichever class is flooded. While
//! commits are active, the other classes get a quarter of their limits: their throughput stays
//! close to the device's, and a commit waits a quarter as long.
//!
//! Invariants:
//! - An operation larger than its class's limit runs when nothing else of that class is running.
//! - No class starves: if the next bulk operation does not fit the combined limit, smaller
//!   operations of other bulk classes do not overtake it.

use std::collections::VecDeque;

use super::Class;

const CLASSES: usize = 8;
const OTHERS: [Class; 7] = [
    Class::Read,
    Class::Growth,
    Class::CatchUp,
    Class::Cleaning,
    Class::Checkpoint,
    Class::Background,
    Class::Scrub,
];
const COMMIT: usize = Class::Commit as usize;

/// The stride of each [`Class`] for stride scheduling, in declaration order. A class with twice the
/// stride of another gets half as much bandwidth.
const STRIDES: [u64; CLASSES] = [0, 1, 1, 2, 4, 4, 8, 16];

/// The scheduling quantum. An operation is charged one stride per quantum, rounded up.
const QUANTUM_BYTES: usize = 64 << 10;

/// How many bytes the other I/O classes must transfer after the last log write before log writes
/// count as idle. This is about 10 ms of reading.
const COMMIT_IDLE_BYTES: usize = 8 << 20;

/// While log writes (commits) are active, the in-flight limits of all other I/O classes are divided
/// by this number.
const COMMIT_DIVISOR: usize = 4;

/// A limit on in-flight I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Limit {
    /// The maximum number of operations; at least 1.
    pub(super) operations: usize,
    /// The maximum number of bytes being read or written. A larger operation may run alone.
    pub(super) bytes: usize,
}

impl Limit {
    pub(super) const fn new(operations: usize, bytes: usize) -> Limit {
        Limit { operations, bytes }
    }

    fn during_commits(self) -> Limit {
        let Limit { operations, bytes } = self;
        let fewer = (operations / COMMIT_DIVISOR).max(2).min(operations);
        Limit::new(fewer, bytes / COMMIT_DIVISOR)
    }
}

/// The in-flight limits of all classes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The limit of each [`Class`], in declaration order.
    pub(super) of_class: [Limit; CLASSES],
    /// The combined in-flight limit of the bulk classes: all except `Commit` and `Read`.
    pub(super) bulk: Limit,
}

impl Limits {
    /// Returns an upper bound on the number of concurrent operations.
    pub(super) const fn total(&self) -> usize {
        let (mut total, mut class) = (0, 0);
        while class < CLASSES {
            total += self.of_class[class].operations;
            class += 1;
        }
        total
    }
}

/// Permission to run one operation. Must be returned to the scheduler when the operation completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(super) struct Permit {
    class: Class,
    bytes: usize,
}

impl Permit {
    /// The maximum size of each request into which a read is split.
    pub(super) fn read_bytes_max(self) -> usize {
        self.class.read_bytes_max()
    }
}

/// The in-flight operations and bytes of a class.
#[derive(Clone, Copy, Default, Debug)]
struct Running {
    operations: usize,
    bytes: usize,
}

impl Running {
    fn has_capacity(&self, bytes: usize, limit: Limit) -> bool {
        self.operations == 0
            || (self.operations < limit.operations && self.bytes + bytes <= limit.bytes)
    }

    fn begin(&mut self, bytes: usize) {
        self.operations += 1;
        self.bytes += bytes;
    }

    fn end(&mut self, bytes: usize) {
        assert!(self.operations > 0);
        assert!(self.bytes >= bytes);
        self.operations -= 1;
        self.bytes -= bytes;
    }
}

#[derive(Debug)]
pub(super) struct Schedule<T> {
    queues: [VecDeque<(usize, T)>; CLASSES],
    running: [Running; CLASSES],
    /// The in-flight total of the bulk classes: all except `Commit` and `Read`.
    bulk: Running,
    /// For stride scheduling: the virtual time up to which each I/O class has been served.
    passes: [u64; CLASSES],
    virtual_now: u64,
    /// Bytes that non-commit I/O has transferred since the last log write, capped at
    /// [`COMMIT_IDLE_BYTES`].
    bytes_since_commit: usize,
    limits: Limits,
}

impl<T> Schedule<T> {
    /// Creates a scheduler with empty queues.
    ///
    /// Requires: every limit allows at least one operation.
    pub(super) fn new(limits: Limits) -> Schedule<T> {
        assert!(limits.bulk.operations > 0);
        assert!(limits.of_class.iter().all(|limit| limit.operations > 0));
        Schedule {
            queues: Default::default(),
            running: [Running::default(); CLASSES],
            bulk: Running::default(),
            passes: [0; CLASSES],
            virtual_now: 0,
            bytes_since_commit: COMMIT_IDLE_BYTES,
            limits,
        }
    }

    /// Queues an operation that will have `bytes` in flight at the device.
    pub(super) fn push(&mut self, class: Class, bytes: usize, item: T) {
        let at = class as usize;
        if self.queues[at].is_empty() {
            // An idle I/O class must not accumulate bandwidth credit, so move it up to the current
            // virtual time.
            self.passes[at] = self.passes[at].max(self.virtual_now);
        }
        self.queues[at].push_back((bytes, item));
    }

    /// Starts the next operation of any class, if the limits allow one.
    pub(super) fn next(&mut self) -> Option<(Permit, T)> {
        self.next_commit().or_else(|| self.next_other())
    }

    /// Starts the next queued log write, unless the in-flight limit of the `Commit` class is
    /// reached.
    pub(super) fn next_commit(&mut self) -> Option<(Permit, T)> {
        self.has_capacity(Class::Commit).then(|| self.start(Class::Commit))?
    }

    /// Returns whether exactly one `Commit` operation (a log write) is queued and none is running.
    pub(super) fn is_lone_commit(&self) -> bool {
        self.queues[COMMIT].len() == 1 && self.running[COMMIT].operations == 0
    }

    /// Starts the next non-commit operation, chosen by weight among the classes below their limits.
    pub(super) fn next_other(&mut self) -> Option<(Permit, T)> {
        let first = |classes: &[Class]| {
            let waiting = classes.iter().copied().filter(|class| self.has_capacity(*class));
            waiting.min_by_key(|class| self.passes[*class as usize])
        };
        let class = match first(&OTHERS)? {
            class if !is_bulk(class) || self.has_bulk_capacity(class) => class,
            // The next bulk operation does not fit the combined limit of the bulk classes. Start
            // only foreground reads for now. Otherwise smaller bulk operations could starve the
            // waiting one.
            _ => first(&[Class::Read])?,
        };
        self.start(class)
    }

    fn start(&mut self, class: Class) -> Option<(Permit, T)> {
        let at = class as usize;
        let (bytes, item) = self.queues[at].pop_front()?;
        self.running[at].begin(bytes);
        if is_bulk(class) {
            self.bulk.begin(bytes);
        }
        if class == Class::Commit {
            self.bytes_since_commit = 0;
        } else {
            self.virtual_now = self.passes[at];
            self.passes[at] += STRIDES[at] * bytes.div_ceil(QUANTUM_BYTES).max(1) as u64;
        }
        Some((Permit { class, bytes }, item))
    }

    /// Releases the permit of a completed operation.
    pub(super) fn finished(&mut self, permit: Permit) {
        let Permit { class, bytes } = permit;
        self.running[class as usize].end(bytes);
        if class != Class::Commit && self.running[COMMIT].operations == 0 {
            self.bytes_since_commit = self
                .bytes_since_commit
                .saturating_add(bytes.max(QUANTUM_BYTES / 16))
                .min(COMMIT_IDLE_BYTES);
        }
        if is_bulk(class) {
            self.bulk.end(bytes);
        }
    }

    /// Removes and returns all operations that have not started.
    pub(super) fn take_queued(&mut self) -> Vec<T> {
        let queues = self.queues.iter_mut().flat_map(std::mem::take);
        queues.map(|(_, item)| item).collect()
    }

    /// Returns whether `class` has a queued operation that fits the class's own limit.
    fn has_capacity(&self, class: Class) -> bool {
        let at = class as usize;
        let limit = self.limit(class, self.limits.of_class[at]);
        let next = self.queues[at].front();
        next.is_some_and(|(bytes, _)| self.running[at].has_capacity(*bytes, limit))
    }

    /// Returns the effective in-flight limit of `class`. Non-commit classes get a reduced limit
    /// while log writes are active.
    fn limit(&self, class: Class, limit: Limit) -> Limit {
        let is_reduced = class != Class::Commit && self.bytes_since_commit < COMMIT_IDLE_BYTES;
        if is_reduced { limit.during_commits() } else { limit }
    }

    fn has_bulk_capacity(&self, class: Class) -> bool {
        let next = self.queues[class as usize].front();
        let limit = self.limit(class, self.limits.bulk);
        next.is_some_and(|(bytes, _)| self.bulk.has_capacity(*bytes, limit))
    }
}

fn is_bulk(class: Class) -> bool {
    !matches!(class, Class::Commit | Class::Read)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUGE: usize = usize::MAX / 2;

    fn limits(operations: [usize; CLASSES], bulk: usize) -> Limits {
        Limits {
            of_class: operations.map(|operations| Limit::new(operations, HUGE)),
            bulk: Limit::new(bulk, HUGE),
        }
    }

    fn schedule() -> Schedule<u32> {
        Schedule::new(limits([2, 4, 1, 2, 2, 2, 1, 1], 3))
    }

    fn drain(schedule: &mut Schedule<u32>) -> Vec<(Class, u32)> {
        let next = || schedule.next().map(|(permit, item)| (permit.class, item));
        std::iter::from_fn(next).collect()
    }

    /// Runs non-commit operations one at a time and returns the bytes served per class.
    fn serve(schedule: &mut Schedule<u32>, turns: usize) -> [usize; CLASSES] {
        let mut served = [0; CLASSES];
        for _ in 0..turns {
            let (permit, _) = schedule.next_other().unwrap();
            served[permit.class as usize] += permit.bytes.max(1);
            schedule.finished(permit);
        }
        served
    }

    #[test]
    fn commits_overtake_queued_operations() {
        let mut schedule = schedule();
        schedule.push(Class::Background, 0, 1);
        schedule.push(Class::Read, 0, 2);
        schedule.push(Class::Commit, 0, 3);
        let classes: Vec<Class> =
            drain(&mut schedule).into_iter().map(|(class, _)| class).collect();
        assert_eq!(classes, [Class::Commit, Class::Read, Class::Background]);
    }

    #[test]
    fn operations_of_one_class_run_in_order() {
        let mut schedule = schedule();
        (0..4).for_each(|item| schedule.push(Class::Read, 0, item));
        let items: Vec<u32> = drain(&mut schedule).into_iter().map(|(_, item)| item).collect();
        assert_eq!(items, [0, 1, 2, 3]);
    }

    #[test]
    fn bulk_operation_limit_does_not_block_reads_or_commits() {
        let mut schedule = schedule();
        for item in 0..10 {
            OTHERS[1..].iter().for_each(|class| schedule.push(*class, 0, item));
        }
        assert_eq!(drain(&mut schedule).len(), 3);
        schedule.push(Class::Read, 0, 0);
        schedule.push(Class::Commit, 0, 0);
        assert_eq!(drain(&mut schedule), [(Class::Commit, 0), (Class::Read, 0)]);
    }

    #[test]
    fn class_byte_limit_bounds_io_ahead_of_commit() {
        for class in OTHERS {
            let mut limits = limits([64; CLASSES], 64);
            limits.of_class[class as usize].bytes = 1_000;
            let mut schedule = Schedule::new(limits);
            (0..100).for_each(|item| schedule.push(class, 300, item));
            let running: Vec<Permit> =
                std::iter::from_fn(|| schedule.next()).map(|(permit, _)| permit).collect();
            assert_eq!(running.iter().map(|permit| permit.bytes).sum::<usize>(), 900, "{class:?}");
            schedule.push(Class::Commit, 1 << 20, 7);
            assert_eq!(drain(&mut schedule), [(Class::Commit, 7)]);
        }
    }

    #[test]
    fn other_classes_get_quarter_limits_while_commits_are_active() {
        for class in OTHERS {
            let limits = limits([64; CLASSES], 64);
            let bytes = Limit::new(64, 64 << 10);
            let limits = Limits { of_class: [bytes; CLASSES], ..limits };
            let mut schedule = Schedule::new(limits);
            (0..10_000).for_each(|item| schedule.push(class, 1 << 10, item));
            schedule.push(Class::Commit, 1 << 20, 7);
            let (commit, _) = schedule.next().unwrap();
            let mut running = VecDeque::new();
            let mut bytes_since_commit = 0;
            schedule.finished(commit);
            while running.len() <= 16 {
                running.extend(std::iter::from_fn(|| schedule.next()).map(|(permit, _)| permit));
                assert!(
                    running.len() == 16 || bytes_since_commit >= COMMIT_IDLE_BYTES,
                    "{class:?}"
                );
                schedule.finished(running.pop_front().unwrap());
                bytes_since_commit += QUANTUM_BYTES / 16;
                running.extend(std::iter::from_fn(|| schedule.next()).map(|(permit, _)| permit));
            }
            assert_eq!(running.len(), 64, "{class:?}");
        }
    }

    /// Regression: garbage collection and checkpoints took most of the bandwidth while appends
    /// waited for a log file to be preallocated.
    #[test]
    fn urgent_preallocation_gets_half_of_bulk_bandwidth() {
        let mut schedule = Schedule::new(limits([1; CLASSES], 1));
        schedule.push(Class::Growth, 256 << 10, 0);
        for item in 0..1_000 {
            schedule.push(Class::Cleaning, 512 << 10, item);
            schedule.push(Class::Checkpoint, 512 << 10, item);
        }
        let mut served = [0; CLASSES];
        for item in 0..60 {
            let (permit, _) = schedule.next_other().unwrap();
            served[permit.class as usize] += permit.bytes;
            if permit.class == Class::Growth {
                // Log file preallocation submits each write only after the previous one completes.
                schedule.push(Class::Growth, 256 << 10, item);
            }
            schedule.finished(permit);
        }
        let bulk = served[Class::Cleaning as usize] + served[Class::Checkpoint as usize];
        assert!(served[Class::Growth as usize] >= bulk, "{served:?}");
    }

    #[test]
    fn bulk_classes_share_byte_limit() {
        let bulk = Limit::new(64, 1_000);
        let mut schedule = Schedule::new(Limits { bulk, ..limits([64; CLASSES], 64) });
        for item in 0..10 {
            OTHERS[1..].iter().for_each(|class| schedule.push(*class, 300, item));
        }
        assert_eq!(drain(&mut schedule).len(), 3);
    }

    #[test]
    fn oversized_operation_runs_alone_in_its_class() {
        let mut limits = limits([8; CLASSES], 8);
        limits.of_class[Class::Read as usize].bytes = 1_000;
        let mut schedule = Schedule::new(limits);
        schedule.push(Class::Read, 10, 1);
        schedule.push(Class::Read, 5_000, 2);
        schedule.push(Class::Read, 10, 3);
        for item in 1..=3 {
            let (permit, next) = schedule.next().unwrap();
            assert_eq!(next, item);
            assert!(schedule.next().is_none(), "{item} runs alone");
            schedule.finished(permit);
        }
    }

    /// Regression: small background operations kept taking the freed capacity, and starved a large
    /// operation of another I/O class.
    #[test]
    fn small_bulk_operations_do_not_starve_large_one() {
        let bulk = Limit::new(8, 1_000);
        let mut schedule = Schedule::new(Limits { bulk, ..limits([8; CLASSES], 8) });
        (0..8).for_each(|item| schedule.push(Class::CatchUp, 250, item));
        let mut running = VecDeque::new();
        running.extend(std::iter::from_fn(|| schedule.next()).map(|(permit, _)| permit));
        schedule.push(Class::Cleaning, 1_000, 100);
        let mut has_run = false;
        for item in 0..50 {
            schedule.finished(running.pop_front().unwrap());
            schedule.push(Class::CatchUp, 250, item);
            while let Some((permit, _)) = schedule.next() {
                has_run |= permit.class == Class::Cleaning;
                running.push_back(permit);
            }
        }
        assert!(has_run);
    }

    #[test]
    fn completion_unblocks_next_operation_of_class() {
        let mut schedule = schedule();
        (0..3).for_each(|item| schedule.push(Class::Commit, 0, item));
        let (permit, _) = schedule.next().unwrap();
        assert_eq!(drain(&mut schedule).len(), 1);
        schedule.finished(permit);
        assert_eq!(drain(&mut schedule), [(Class::Commit, 2)]);
    }

    #[test]
    fn each_class_gets_its_share_and_none_is_starved() {
        let mut schedule = Schedule::new(limits([1; CLASSES], 1));
        for class in OTHERS {
            (0..1_000).for_each(|item| schedule.push(class, 0, item));
        }
        assert_eq!(serve(&mut schedule, 510), [0, 160, 160, 80, 40, 40, 20, 10]);
        // Bandwidth shares are measured in bytes, so a class with large operations runs fewer
        // operations than a class with small ones.
        let mut schedule = Schedule::new(limits([1; CLASSES], 1));
        for item in 0..10_000 {
            schedule.push(Class::Read, 4 << 10, item);
            schedule.push(Class::Scrub, 256 << 10, item);
            schedule.push(Class::Checkpoint, 1 << 20, item);
        }
        let served = serve(&mut schedule, 660);
        assert_eq!(served[Class::Read as usize], 640 * (4 << 10));
        assert_eq!(served[Class::Scrub as usize], 10 * (256 << 10));
        assert_eq!(served[Class::Checkpoint as usize], 10 * (1 << 20));
    }

    #[test]
    fn idle_time_earns_no_credit() {
        let mut schedule = Schedule::new(limits([1; CLASSES], 1));
        (0..1_000).for_each(|item| schedule.push(Class::Read, 0, item));
        serve(&mut schedule, 500);
        (0..10).for_each(|item| schedule.push(Class::Background, 0, item));
        let background = serve(&mut schedule, 18)[Class::Background as usize];
        assert!(background <= 3, "{background} of 18");
    }

    #[test]
    fn unstarted_operations_can_be_taken_back() {
        let mut schedule = schedule();
        schedule.push(Class::Commit, 0, 1);
        schedule.push(Class::Read, 0, 2);
        let (permit, item) = schedule.next().unwrap();
        assert_eq!((permit.class, item), (Class::Commit, 1));
        assert_eq!(schedule.take_queued(), [2]);
        assert_eq!(schedule.next(), None);
    }
}
