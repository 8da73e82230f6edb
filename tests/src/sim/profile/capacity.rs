//! The limit and the data of the `capacity` profile, which [fills and drains](crate::sim::capacity)
//! a cluster.

/// The resource that a run exhausts. Every node has the same limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource {
    /// Each disk holds [`CapacityPlan::DISK_BYTES`].
    Disk,
    /// Each node has a memory limit of [`CapacityPlan::MEMORY_BYTES`].
    Memory,
}

/// The sizes of the keys and the values of one cycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataShape {
    /// The length of each key, in bytes. Short keys ascend, and long ones are random.
    pub key_bytes: usize,
    /// The length of each value, in bytes.
    pub value_bytes: usize,
    /// The number of records in one write, which takes about a hundredth of the limit.
    pub batch_size: usize,
}

/// The parameters of one seed.
#[derive(Clone, Copy, Debug)]
pub struct CapacityPlan {
    /// The resource that the cycles exhaust.
    pub resource: Resource,
    /// The shape of the first cycle, and of every third one after it.
    reference: usize,
}

const fn shape(key_bytes: usize, value_bytes: usize, batch_size: usize) -> DataShape {
    DataShape { key_bytes, value_bytes, batch_size }
}

/// Log files hold most of the first and the third shape, and checkpoints most of the others.
const DISK_SHAPES: [DataShape; 4] =
    [shape(16, 20_000, 2), shape(200, 8, 64), shape(16, 1_000, 40), shape(16, 8, 200)];
const MEMORY_SHAPES: [DataShape; 4] =
    [shape(16, 8, 100), shape(200, 8, 32), shape(16, 64, 56), shape(2_000, 100, 5)];

impl CapacityPlan {
    /// The number of cycles of a run.
    pub const CYCLES: usize = 10;
    /// The size of a log file, in bytes.
    pub const SLOT_BYTES: u64 = 256 << 10;
    /// The size of a disk, in bytes.
    pub const DISK_BYTES: u64 = 40 * Self::SLOT_BYTES;
    /// The memory limit, in bytes. The state may use half of such a small limit.
    pub const MEMORY_BYTES: u64 = 2 << 20;

    /// Any twelve consecutive seeds cover each resource with each reference shape.
    pub fn of_seed(seed: u64) -> CapacityPlan {
        let resource = if seed % 3 == 2 { Resource::Memory } else { Resource::Disk };
        CapacityPlan { resource, reference: usize::try_from(seed % 4).expect("it is below 4") }
    }

    /// Whether a cycle has the shape of the first one, so that their capacities can be compared.
    /// Cycles count from 0. The last cycle is such a reference cycle.
    pub fn is_reference(cycle: usize) -> bool {
        cycle.is_multiple_of(3)
    }

    /// The shape of a cycle. Each of the other shapes precedes one reference cycle.
    pub fn shape(&self, cycle: usize) -> DataShape {
        let offset = if Self::is_reference(cycle) { 0 } else { 1 + (cycle + cycle / 3) % 3 };
        let shapes = match self.resource {
            Resource::Disk => DISK_SHAPES,
            Resource::Memory => MEMORY_SHAPES,
        };
        shapes[(self.reference + offset) % shapes.len()]
    }
}
