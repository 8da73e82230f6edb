//! Lists a followed file and its rotated files, and puts them in the order of their rotations. It
//! knows nothing of their content.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::escape::escaped;
use crate::outcome::Failure;

const COMPRESSED_EXTENSIONS: [&str; 7] = [".gz", ".bz2", ".xz", ".zst", ".lz4", ".zip", ".Z"];

/// A smaller number in a name counts rotations, and a larger one is a date or a time.
const COUNTER_END: u64 = 100_000;

/// The most files that are held open for later, well below the usual limit of descriptors.
const HELD_MAX: usize = 256;

/// The followed file and its rotated files.
pub(in crate::log) struct Files {
    path: PathBuf,
    patterns: Vec<Pattern>,
    /// The unread files that had the followed path, oldest first. They stay readable even if they
    /// are deleted or compressed.
    held: Vec<Entry>,
}

/// The paths of rotated files: a directory, and the parts of a name around the number or date.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    directory: PathBuf,
    prefix: Vec<u8>,
    /// It is `None` if the prefix is the whole name of the only rotated file.
    suffix: Option<Vec<u8>>,
}

/// A file at the time of a listing.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) path: PathBuf,
    /// The inode number mixed with the creation time, because inode numbers are reused.
    pub(super) id: u64,
    pub(super) bytes: u64,
    /// The creation time, or the modification time if that is earlier or the only one known.
    pub(super) created: Duration,
    pub(super) modified: Duration,
    /// Whether the file is younger than its content, as after a decompression.
    pub(super) is_restored: bool,
    pub(super) is_compressed: bool,
    /// The numbers in the variable part of a rotated file's name.
    numbers: Vec<u64>,
    file: OnceCell<Rc<File>>,
}

/// The files at one moment.
pub(super) struct Listing {
    /// The files whose names match a pattern, oldest first.
    pub(super) rotated: Vec<Entry>,
    /// The held files that have lost their names, oldest first.
    pub(super) unnamed: Vec<Entry>,
    /// The file with the followed path.
    pub(super) live: Option<Entry>,
}

impl Files {
    pub(super) fn new(path: PathBuf, pattern: Option<Pattern>) -> Files {
        let beside = |separator: u8| Pattern {
            directory: directory_of(&path),
            prefix: [path.file_name().unwrap_or_default().as_bytes(), &[separator]].concat(),
            suffix: Some(Vec::new()),
        };
        let patterns = pattern.map_or_else(|| b".-_".map(beside).to_vec(), |it| vec![it]);
        Files { path, patterns, held: Vec::new() }
    }

    pub(super) fn name(&self) -> String {
        name_of(&self.path)
    }

    pub(super) fn live(&self) -> Result<Option<Entry>, Failure> {
        let Some(metadata) = metadata(&self.path)? else { return Ok(None) };
        if !metadata.is_file() {
            return Err(Failure::usage(format!("{} is not a regular file", self.name()))
                .hint("--lines reads a pipe or a device on stdin"));
        }
        Ok(Some(Entry::new(self.path.clone(), &metadata)))
    }

    /// Holds the live file open, unless it is one of the files `in_use`.
    pub(super) fn hold_live(&mut self, in_use: &[u64]) -> Result<(), Failure> {
        let Some(live) = self.live()? else { return Ok(()) };
        // A file that cannot be opened yet, as between its creation and its `chown`, is reported
        // when it is read.
        if !in_use.contains(&live.id)
            && !self.is_held(live.id)
            && self.held.len() < HELD_MAX
            && live.open().is_ok()
        {
            self.held.push(live);
        }
        Ok(())
    }

    pub(super) fn is_held(&self, id: u64) -> bool {
        self.held.iter().any(|held| held.id == id)
    }

    /// Releases a held file, and those before it.
    pub(super) fn release(&mut self, id: u64) {
        if let Some(index) = self.held.iter().position(|held| held.id == id) {
            self.held.drain(..=index);
        }
    }

    pub(super) fn list(&self) -> Result<Listing, Failure> {
        let mut rotated = self.rotated()?;
        // A compressed file is incomplete while its source exists.
        let paths: Vec<PathBuf> = rotated.iter().map(|entry| entry.path.clone()).collect();
        rotated.retain(|it| !it.is_compressed || !paths.contains(&it.path.with_extension("")));
        let live = self.live()?;
        // The followed path may be a link to a file whose name matches a pattern.
        rotated.retain(|entry| live.as_ref().is_none_or(|live| live.id != entry.id));
        sort(&mut rotated);
        let mut unnamed = Vec::new();
        for held in &self.held {
            if !rotated.iter().chain(&live).any(|entry| entry.id == held.id) {
                let metadata =
                    held.open()?.metadata().map_err(|it| cannot_read(&held.name(), &it))?;
                let file = held.file.clone();
                unnamed.push(Entry { file, ..Entry::new(held.path.clone(), &metadata) });
            }
        }
        Ok(Listing { rotated, unnamed, live })
    }

    fn rotated(&self) -> Result<Vec<Entry>, Failure> {
        let directory = &self.patterns[0].directory;
        let failed = |error| cannot_read(&name_of(directory), &error);
        let names = match fs::read_dir(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            names => names.map_err(failed)?,
        };
        let mut rotated = Vec::new();
        for name in names {
            let name = name.map_err(failed)?.file_name();
            let plain = COMPRESSED_EXTENSIONS
                .iter()
                .find_map(|it| name.as_bytes().strip_suffix(it.as_bytes()));
            let numbers = |it: &Pattern| it.numbers(plain.unwrap_or(name.as_bytes()));
            let Some(numbers) = self.patterns.iter().find_map(numbers) else { continue };
            let path = directory.join(&name);
            if let Some(metadata) = metadata(&path)?.filter(Metadata::is_file) {
                let is_compressed = plain.is_some();
                rotated.push(Entry { is_compressed, numbers, ..Entry::new(path, &metadata) });
            }
        }
        Ok(rotated)
    }
}

impl Pattern {
    /// Parses the value of `--rotated`, for clap.
    pub(super) fn parse(text: &str) -> Result<Pattern, &'static str> {
        let name = Path::new(text).file_name().and_then(OsStr::to_str).unwrap_or_default();
        if name.is_empty() || text.matches('*').count() > usize::from(name.contains('*')) {
            return Err(
                "expected a quoted path with at most one *, in its file name, such as 'old/app-*.log'",
            );
        }
        let (prefix, suffix) = name.split_once('*').map_or((name, None), |(a, b)| (a, Some(b)));
        let directory = directory_of(Path::new(text));
        Ok(Pattern { directory, prefix: prefix.into(), suffix: suffix.map(Vec::from) })
    }

    /// Returns the numbers in the variable part of `name`, or `None` if the name does not match.
    /// That part is a number or a date, so that a file such as `app.log.lock` is never shipped.
    fn numbers(&self, name: &[u8]) -> Option<Vec<u64>> {
        let Some(suffix) = &self.suffix else { return (name == self.prefix).then(|| vec![1]) };
        let part = name.strip_prefix(&self.prefix[..])?.strip_suffix(&suffix[..])?;
        let numbers = str::from_utf8(part).ok()?.split(['.', '-', '_', ':', '+', 'T', 'Z']);
        let numbers = numbers.filter(|it| !it.is_empty()).map(|it| it.parse().ok());
        numbers.collect::<Option<Vec<u64>>>().filter(|numbers| !numbers.is_empty())
    }
}

impl Entry {
    fn new(path: PathBuf, metadata: &Metadata) -> Entry {
        let (created, modified) = (metadata.created().ok().map(since_epoch), modified(metadata));
        Entry {
            path,
            id: id_of(metadata),
            bytes: metadata.len(),
            created: created.unwrap_or(modified).min(modified),
            modified,
            is_restored: created.is_some_and(|created| created > modified),
            is_compressed: false,
            numbers: Vec::new(),
            file: OnceCell::new(),
        }
    }

    pub(super) fn name(&self) -> String {
        name_of(&self.path)
    }

    /// Opens the file, or fails if its path now leads to another one.
    pub(super) fn open(&self) -> Result<Rc<File>, Failure> {
        if let Some(file) = self.file.get() {
            return Ok(Rc::clone(file));
        }
        let failed = |error| cannot_read(&self.name(), &error);
        let file = File::open(&self.path).map_err(failed)?;
        if id_of(&file.metadata().map_err(failed)?) != self.id {
            return Err(failed(io::Error::other("it was replaced")));
        }
        Ok(Rc::clone(self.file.get_or_init(|| Rc::new(file))))
    }

    /// Returns the number in a name such as `app.log.2`.
    fn counter(&self) -> Option<u64> {
        match self.numbers[..] {
            [number] if number < COUNTER_END => Some(number),
            _ => None,
        }
    }
}

impl Listing {
    pub(super) fn has(&self, id: u64) -> bool {
        self.rotated.iter().chain(&self.live).any(|entry| entry.id == id)
    }

    pub(super) fn is_live(&self, id: u64) -> bool {
        self.live.as_ref().is_some_and(|live| live.id == id)
    }

    /// Returns whether both listings have the same files under the same names, and agree on which
    /// are empty. Otherwise a rotation ran meanwhile, and a listing may lack a file or a copy's content.
    pub(super) fn has_same_files(&self, other: &Listing) -> bool {
        fn files(listing: &Listing) -> impl Iterator<Item = (&Path, u64, bool)> {
            listing
                .rotated
                .iter()
                .chain(&listing.live)
                .map(|entry| (entry.path.as_path(), entry.id, entry.bytes > 0))
        }
        files(self).eq(files(other))
    }

    /// Returns whether the counters in the names show that a file is missing between the rotated
    /// file at `index` and the next rotated or live file.
    pub(super) fn lacks_file_after(&self, index: usize) -> bool {
        let counters: Option<Vec<u64>> = self.rotated.iter().map(Entry::counter).collect();
        match counters.as_deref().map(|counters| (counters[0], &counters[index..])) {
            Some((_, [this, next, ..])) => this.abs_diff(*next) > 1,
            Some((oldest, [newest])) => oldest >= *newest && *newest > 1,
            _ => false,
        }
    }
}

/// Sorts rotated files from the oldest to the newest. Names are more reliable than times, which a
/// late writer or a decompression changes.
///
/// | names | order |
/// | --- | --- |
/// | All have a counter | Falling, as with logrotate, unless the times clearly rise with it |
/// | All have a date that starts with the year | Rising |
/// | Others | By creation time |
fn sort(rotated: &mut [Entry]) {
    rotated.sort_by(|one, other| one.numbers.cmp(&other.numbers));
    if rotated.iter().all(|entry| entry.counter().is_some()) {
        let rises = matches!(rotated, [low, .., high] if low.created < high.created && low.modified <= high.modified);
        if !rises {
            rotated.reverse();
        }
    } else if !rotated.iter().all(|entry| entry.counter().is_none() && entry.numbers[0] >= 1970) {
        rotated.sort_by_key(|entry| entry.created);
    }
}

pub(super) fn cannot_read(name: &str, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot read {name}: {error}"))
}

pub(super) fn modified(metadata: &Metadata) -> Duration {
    metadata.modified().map_or_default(since_epoch)
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The device number is left out, because it can change with a reboot.
fn id_of(metadata: &Metadata) -> u64 {
    let created = metadata.created().map_or_default(since_epoch);
    metadata.ino() ^ u64::try_from(created.as_nanos()).unwrap_or(0).rotate_left(32)
}

fn metadata(path: &Path) -> Result<Option<Metadata>, Failure> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(metadata)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(cannot_read(&name_of(path), &error)),
    }
}

fn directory_of(path: &Path) -> PathBuf {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")).into()
}

fn name_of(path: &Path) -> String {
    format!("`{}`", escaped(path.strip_prefix(".").unwrap_or(path).as_os_str().as_bytes()))
}
