//! Cache of values read from disk.
//!
//! Eviction is frequency-aware, so that a scan does not evict hot values.
//!
//! Invariant: a lookup never returns a value from an earlier use of its log file. Uses are
//! distinguished by their segment's random salt; see
//! [`crate::segment::recent::RecentFrames::segment_salt`].

use std::hash::{BuildHasher, BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use smallvec::SmallVec;

use crate::mutant::{self, Mutant};
use crate::types::{Location, ValueRequest};

/// Memory overhead per cache entry, for the hash table and the allocator.
const OVERHEAD_BYTES: usize = 128;
/// Target size of a cache shard. Each shard has its own lock and hash table. A table is resized
/// under its lock, so a larger cache has more shards to keep resizes short. The shard count is
/// machine-independent and the hash is unseeded, so that simulations are reproducible.
const SHARD_BYTES: usize = 16 << 20;
const SHARDS_MIN: usize = 16;
/// With more shards, a cache that has shrunk could not hold large values.
const SHARDS_MAX: usize = 128;
/// The capacity of the cache for a store without values. It grows by twice the live bytes, which
/// covers the per-entry overhead. A larger cache would fill with overwritten values.
const BASE_BYTES: u64 = 64 << 20;
/// The cache does not shrink below this size, at which its eviction policy still works.
const SHRUNK_BYTES_MIN: u64 = 4 << 20;
/// The most that one resize evicts: a few milliseconds of work.
const EVICTED_BYTES_MAX: u64 = 16 << 20;
/// Values larger than this are not cached. For such values the disk's latency is small compared
/// with the transfer time, and each would evict many others.
const CACHED_BYTES_MAX: usize = 256 << 10;

/// Multiplicative hasher for locations. Clients cannot choose locations, so it need not resist hash
/// flooding.
#[derive(Default)]
struct LocationHasher(u64);

impl Hasher for LocationHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64((*byte).into());
        }
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        // Multiply by 2^64 divided by the golden ratio. The upper half of the product is better
        // mixed than the lower half. Hash tables use both the high and the low bits, so the next
        // line XORs the upper half into the lower half.
        let product = (self.0 ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 = product ^ product >> 32;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// A cached key and value, concatenated as in the log.
#[derive(Clone, Debug)]
struct CachedValue {
    salt: u64,
    bytes: Box<[u8]>,
}

#[derive(Clone, Debug)]
struct ByteWeighter;

impl Weighter<Location, CachedValue> for ByteWeighter {
    fn weight(&self, _: &Location, cached: &CachedValue) -> u64 {
        (cached.bytes.len() + OVERHEAD_BYTES) as u64
    }
}

type Shard = Cache<Location, CachedValue, ByteWeighter, BuildHasherDefault<LocationHasher>>;

/// A borrowed key and value in the cache. Holding it blocks insertions into its shard.
pub(crate) type CacheGuard<'a> = MappedRwLockReadGuard<'a, [u8]>;

/// A value cache with a byte limit that includes per-entry overhead.
#[derive(Debug)]
pub(crate) struct ValueCache {
    /// The cache's independently locked shards. Their number is a power of two.
    shards: Vec<RwLock<Shard>>,
    /// Maximum size of a cached key plus value.
    cached_bytes_max: usize,
    /// The largest capacity.
    bytes_max: u64,
    /// The bytes that scans may still add.
    scan_bytes_left: AtomicU64,
}

impl ValueCache {
    pub(crate) fn new(bytes_max: usize) -> ValueCache {
        let count = (bytes_max / SHARD_BYTES).clamp(SHARDS_MIN, SHARDS_MAX).next_power_of_two();
        let shard = |_| {
            let options = OptionsBuilder::new()
                .weight_capacity((bytes_max / count) as u64)
                .build()
                .expect("the capacity is given");
            let (hasher, lifecycle) = (BuildHasherDefault::default(), DefaultLifecycle::default());
            RwLock::new(Cache::with_options(options, ByteWeighter, hasher, lifecycle))
        };
        let cached_bytes_max = CACHED_BYTES_MAX.min(bytes_max / SHARDS_MIN / 4);
        ValueCache {
            shards: (0..count).map(shard).collect(),
            cached_bytes_max,
            bytes_max: bytes_max as u64,
            scan_bytes_left: AtomicU64::new(0),
        }
    }

    /// Moves the capacity toward `bytes_max`, or less if the store's `live_bytes` need less.
    pub(crate) fn resize(&self, bytes_max: u64, live_bytes: u64) {
        let target = bytes_max.min(BASE_BYTES + 2 * live_bytes).max(SHRUNK_BYTES_MIN);
        let step = self.held_bytes().saturating_sub(EVICTED_BYTES_MAX);
        let capacity = target.max(step).min(self.bytes_max) / self.shards.len() as u64;
        // Ignore small changes, because each one locks every shard.
        if capacity.abs_diff(self.shards[0].read().capacity()) > capacity / 32 || step > target {
            self.shards.iter().for_each(|shard| shard.write().set_capacity(capacity));
        }
    }

    /// Returns the cached key and value at `location`. `salt` identifies the current use of that
    /// log file; data cached during an earlier use is not returned.
    pub(crate) fn get(&self, location: Location, salt: u64) -> Option<CacheGuard<'_>> {
        let salt_matches =
            |cached: &&CachedValue| cached.salt == salt || mutant::is(Mutant::CacheAcrossLives);
        RwLockReadGuard::try_map(self.shard(location).read(), |shard| {
            shard.get(&location).filter(salt_matches).map(|cached| &*cached.bytes)
        })
        .ok()
    }

    /// Passes the cached bytes at `locations` to `visit`, for prefetching. Does not check for stale
    /// entries or count an access, and skips shards that are write-locked.
    ///
    /// Acquiring a lock waits for all earlier memory loads. All locks are therefore taken first, so
    /// that the lookups' CPU cache misses overlap.
    pub(crate) fn peek_all(&self, locations: &[Location], visit: impl FnOnce(&[&[u8]])) {
        // Lock each shard with `try_read`, and skip the shard if that fails. A blocking `read`
        // could deadlock with a writer that waits for a lock already held here.
        let enter = |at: &Location| Some((self.shard(*at).try_read()?, *at));
        let mut shards = SmallVec::<_, 16>::with_capacity(locations.len());
        shards.extend(locations.iter().filter_map(enter));
        let mut found = SmallVec::<&[u8], 16>::with_capacity(locations.len());
        let cached = shards.iter().filter_map(|(shard, at)| shard.peek(at));
        found.extend(cached.map(|cached| &*cached.bytes));
        visit(&found);
    }

    /// Caches a copy of the value, because the value may be a small slice of a large read buffer.
    pub(crate) fn put(&self, wanted: &ValueRequest, value: &[u8], salt: u64) {
        if wanted.bytes() <= self.cached_bytes_max {
            let bytes = [&wanted.key, value].concat().into();
            self.shard(wanted.location)
                .write()
                .insert(wanted.location, CachedValue { salt, bytes });
        }
    }

    /// Sets how many bytes [`ValueCache::put_scanned`] may add from now on.
    pub(crate) fn allow_scans(&self, bytes: u64) {
        self.scan_bytes_left.store(bytes, Ordering::Relaxed);
    }

    /// Like [`ValueCache::put`], but only within the allowance for scans. The value may evict
    /// another one, because overwritten values would otherwise keep a full cache for themselves.
    pub(crate) fn put_scanned(&self, wanted: &ValueRequest, value: &[u8], salt: u64) {
        let bytes = (wanted.bytes() + OVERHEAD_BYTES) as u64;
        let spend = |left: u64| left.checked_sub(bytes);
        if self.scan_bytes_left.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
            && !mutant::is(Mutant::NeverPacked)
        {
            self.put(wanted, value, salt);
        }
    }

    /// Bytes in the cache, including per-entry overhead.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.read().weight()).sum()
    }

    fn shard(&self, location: Location) -> &RwLock<Shard> {
        // A shard uses the highest and the lowest bits. For aligned locations, the lowest ones equal
        // those from bit 32 on.
        let hash = BuildHasherDefault::<LocationHasher>::default().hash_one(location) >> 48;
        let hash = usize::try_from(hash).expect("fits in 16 bits");
        &self.shards[hash & (self.shards.len() - 1)]
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn disabled_cache_and_oversized_values_store_nothing() {
        let none = ValueCache::new(0);
        none.put(&wanted(1), b"value", 7);
        assert_eq!((none.get(wanted(1).location, 7).as_deref(), none.held_bytes()), (None, 0));
        let small = ValueCache::new(64 << 10);
        small.put(&ValueRequest { value_bytes: 2_000, ..wanted(1) }, &[1; 2_000], 7);
        assert_eq!(small.held_bytes(), 0);
        small.put(&ValueRequest { value_bytes: 500, ..wanted(1) }, &[1; 500], 7);
        assert!(small.get(wanted(1).location, 7).is_some());
    }

    fn wanted(number: u64) -> ValueRequest {
        let location = Location::new(1, 4_096 * (number + 1));
        ValueRequest { location, key: Bytes::from_static(b"key"), value_bytes: 1_000, checksum: 0 }
    }

    #[test]
    fn lookup_requires_matching_salt() {
        let cache = ValueCache::new(1 << 20);
        cache.put(&wanted(1), b"value", 7);
        assert_eq!(cache.get(wanted(1).location, 7).as_deref(), Some(&b"keyvalue"[..]));
        assert_eq!(cache.get(wanted(1).location, 8).as_deref(), None);
        assert_eq!(cache.get(wanted(2).location, 7).as_deref(), None);
    }

    #[test]
    fn peek_all_handles_locations_in_same_shard() {
        let cache = ValueCache::new(1 << 20);
        cache.put(&wanted(1), b"one", 7);
        cache.put(&wanted(3), b"three", 7);
        let mut seen = Vec::new();
        cache.peek_all(&[1, 2, 3, 1].map(|number| wanted(number).location), |found| {
            seen = found.join(&b' ');
        });
        assert_eq!(seen, b"keyone keythree keyone");
    }

    #[test]
    fn cache_shrinks_in_steps_and_grows_again() {
        let cache = ValueCache::new(1 << 30);
        let fill = || (0..40_000).for_each(|number| cache.put(&wanted(number), &[7; 1_000], 1));
        fill();
        let before = cache.held_bytes();
        cache.resize(0, 1 << 30);
        assert!((before / 2..before).contains(&cache.held_bytes()));
        (0..3).for_each(|_| cache.resize(0, 1 << 30));
        assert!(cache.held_bytes() <= SHRUNK_BYTES_MIN);
        cache.resize(1 << 30, 1 << 30);
        fill();
        assert_eq!(cache.held_bytes(), before);
    }

    /// Regression: once overwritten values had filled the cache, it admitted no scanned value.
    #[test]
    fn repeated_scan_displaces_values_that_are_no_longer_read() {
        let cache = ValueCache::new(4 << 20);
        cache.allow_scans(u64::MAX);
        let scan = |numbers: std::ops::Range<u64>| {
            let missing = numbers.map(wanted).filter(|it| cache.get(it.location, 1).is_none());
            missing.map(|it| cache.put_scanned(&it, &[7; 1_000], 1)).count()
        };
        scan(0..10_000);
        let misses = [(); 3].map(|()| scan(10_000..11_000));
        assert_eq!((misses[0], misses[2]), (1_000, 0));
    }

    #[test]
    fn cache_respects_limit_and_resists_scans() {
        let cache = ValueCache::new(4 << 20);
        let is_cached = |number| cache.get(wanted(number).location, 1).is_some();
        (0..100).for_each(|number| cache.put(&wanted(number), &[7; 1_000], 1));
        for _ in 0..3 {
            assert!((0..100).all(is_cached));
        }
        (1_000..50_000).for_each(|number| cache.put(&wanted(number), &[7; 1_000], 1));
        assert!(cache.held_bytes() <= 4 << 20);
        assert!((0..100).filter(|number| is_cached(*number)).count() > 90);
    }
}
