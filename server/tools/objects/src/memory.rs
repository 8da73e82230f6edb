//! An in-memory store with seeded faults, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use fastrand::Rng;

use crate::backend::{Backend, Body, Entry, Pending};
use crate::error::Error;
use crate::options::Options;
use crate::store::Store;

/// The most listings that omit an object that is listed late.
const LATE_LISTINGS_MAX: u64 = 3;

/// The probability of each fault, per request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The request fails and has no effect.
    pub fail: f64,
    /// A write or a delete takes effect, but the caller gets an error.
    pub lose_answer: f64,
    /// A new object can be read, but the next few listings omit it.
    pub list_late: f64,
    /// The request times out, without a real delay. A write or a delete may still take effect.
    pub hang: f64,
}

/// The contents of an in-memory store. Clones share them.
#[derive(Clone)]
pub struct Memory(Arc<Mutex<Contents>>);

struct Contents {
    objects: BTreeMap<String, Object>,
    faults: Faults,
    random: Rng,
}

struct Object {
    bytes: Arc<[u8]>,
    /// The number of further listings that omit the object.
    late_listings: u64,
}

struct PendingObject {
    memory: Memory,
    name: String,
    bytes: Vec<u8>,
}

impl Memory {
    /// Creates an empty store without faults. The same seed and requests give the same faults.
    pub fn new(seed: u64) -> Memory {
        let (objects, faults) = Default::default();
        Memory(Arc::new(Mutex::new(Contents { objects, faults, random: Rng::with_seed(seed) })))
    }

    /// Returns a store without keys over these contents.
    pub fn store(&self) -> Store {
        Store::new(self.clone())
    }

    /// Sets the faults of later requests. Turning `list_late` off makes all objects visible.
    pub fn set_faults(&self, faults: Faults) {
        let mut contents = self.lock();
        contents.faults = faults;
        if faults.list_late <= 0.0 {
            contents.objects.values_mut().for_each(|object| object.late_listings = 0);
        }
    }

    /// Returns the sorted names of all objects, without faults.
    pub fn names(&self) -> Vec<String> {
        self.lock().objects.keys().cloned().collect()
    }

    /// Returns the stored bytes of an object, without faults or decryption.
    pub fn raw(&self, name: &str) -> Option<Vec<u8>> {
        self.lock().objects.get(name).map(|object| object.bytes.to_vec())
    }

    /// Sets the stored bytes of an object, without faults or encryption.
    pub fn set_raw(&self, name: &str, bytes: Vec<u8>) {
        let object = Object { bytes: bytes.into(), late_listings: 0 };
        self.lock().objects.insert(name.to_owned(), object);
    }

    /// Removes an object, without faults.
    pub fn remove(&self, name: &str) {
        self.lock().objects.remove(name);
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }

    /// Runs a request, unless a fault prevents it.
    fn request<T>(&self, name: &str, run: impl FnOnce(&mut Contents) -> T) -> Result<T, Error> {
        let mut contents = self.lock();
        let (url, faults) = (self.url(name), contents.faults);
        if contents.chance(faults.fail) {
            return Err(Error::Unavailable { url, detail: "injected failure".to_owned() });
        }
        if contents.chance(faults.hang) {
            if contents.chance(0.5) {
                run(&mut contents);
            }
            return Err(Error::Timeout { url, timeout: Options::default().timeout });
        }
        Ok(run(&mut contents))
    }

    /// Runs a request that changes the store, and whose response may be lost.
    fn change<T>(&self, name: &str, run: impl FnOnce(&mut Contents) -> T) -> Result<T, Error> {
        let answer = self.request(name, |contents| {
            let answer = run(contents);
            (!contents.chance(contents.faults.lose_answer)).then_some(answer)
        })?;
        let detail = "injected loss of the response".to_owned();
        answer.ok_or_else(|| Error::Unavailable { url: self.url(name), detail })
    }
}

impl Contents {
    fn chance(&mut self, probability: f64) -> bool {
        self.random.f64() < probability
    }

    fn insert(&mut self, name: &str, bytes: Vec<u8>) {
        let is_late = !self.objects.contains_key(name) && self.chance(self.faults.list_late);
        let late_listings = if is_late { self.random.u64(1..=LATE_LISTINGS_MAX) } else { 0 };
        self.objects.insert(name.to_owned(), Object { bytes: bytes.into(), late_listings });
    }
}

impl Backend for Memory {
    fn url(&self, name: &str) -> String {
        format!("memory:///{name}")
    }

    fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let subfolder = |entry: Entry| {
            let below = entry.name[folder.len()..].trim_start_matches('/');
            below.split_once('/').map(|(subfolder, _)| subfolder.to_owned())
        };
        let folders: BTreeSet<_> = self.list(folder)?.into_iter().filter_map(subfolder).collect();
        Ok(folders.into_iter().collect())
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        self.request(folder, |contents| {
            let mut entries = Vec::new();
            for (name, object) in &mut contents.objects {
                if !name.starts_with(&prefix) {
                    continue;
                }
                match object.late_listings.checked_sub(1) {
                    Some(fewer) => object.late_listings = fewer,
                    None => {
                        entries
                            .push(Entry { name: name.clone(), bytes: object.bytes.len() as u64 });
                    }
                }
            }
            entries
        })
    }

    fn get(&self, name: &str) -> Result<Body, Error> {
        match self.request(name, |it| it.objects.get(name).map(|it| Arc::clone(&it.bytes)))? {
            Some(bytes) => Ok(Box::new(Cursor::new(bytes))),
            None => Err(Error::NotFound { url: self.url(name) }),
        }
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        self.change(name, |contents| {
            let is_new = !contents.objects.contains_key(name);
            if is_new {
                contents.insert(name, bytes);
            }
            is_new
        })
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Pending>, Error> {
        let (memory, name) = (self.clone(), name.to_owned());
        Ok(Box::new(PendingObject { memory, name, bytes: Vec::new() }))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.change(name, |contents| drop(contents.objects.remove(name)))
    }
}

impl Write for PendingObject {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Pending for PendingObject {
    fn commit(self: Box<Self>, replaces: bool) -> Result<(), Error> {
        let PendingObject { memory, name, bytes } = *self;
        if replaces {
            return memory.change(&name, |contents| contents.insert(&name, bytes));
        }
        let is_new = memory.create(&name, bytes)?;
        if is_new { Ok(()) } else { Err(Error::Conflict { url: memory.url(&name) }) }
    }
}
