//! Logs, entries, file damage and child processes for the tests of [`Wal`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::{env, thread};

use engine::wal::{Backend, Error, Options};
use engine::{Key, Wal};

pub(crate) const BLOCK_BYTES: u64 = 4_096;

/// Set in a child process, to the directory that its parent has chosen.
const DIR_VARIABLE: &str = "WAL_TEST_DIR";

pub(crate) fn small(backend: Backend) -> Options {
    let mut options = Options::default();
    (options.slot_bytes, options.checkpoint_bytes, options.backend) = (1 << 20, 64 << 10, backend);
    options
}

pub(crate) fn limited(mut options: Options, mebibytes: u64) -> Options {
    options.space_bytes_max = mebibytes << 20;
    options
}

/// Adds a keyring with one key for each of the `secrets`, unless there is none.
pub(crate) fn encrypted(mut options: Options, secrets: &[u8]) -> Options {
    let keys: Vec<Key> = secrets.iter().map(|secret| Key::new([*secret; 32])).collect();
    options.keyring = (!keys.is_empty()).then(|| Arc::new(keys) as _);
    options
}

/// Runs `test` with an empty directory on each backend.
pub(crate) fn on_backends(test: impl Fn(&Path, Options)) {
    let _deadline = kit::wait::Deadline::start();
    test(kit::scratch::dir().path(), small(Backend::Syscall));
    if kit::require(kit::Capability::IoUring) {
        test(kit::scratch::dir().path(), small(Backend::Uring));
    }
}

/// Runs `test` with an empty directory on the default backend.
pub(crate) fn on_default_backend(test: impl FnOnce(&Path, Options)) {
    let _deadline = kit::wait::Deadline::start();
    test(kit::scratch::dir().path(), small(Backend::Auto));
}

pub(crate) fn payload(index: u64) -> Vec<u8> {
    index.to_le_bytes().repeat(usize::try_from(index % 1_000).unwrap())
}

pub(crate) fn append_upto(wal: &Wal, last: u64) {
    for index in wal.last_index() + 1..=last {
        assert_eq!(wal.append(payload(index)).unwrap(), index);
    }
}

/// Like [`append_upto`], but syncs after each entry.
pub(crate) fn sync_each_upto(wal: &Wal, last: u64) {
    for index in wal.last_index() + 1..=last {
        append_upto(wal, index);
        wal.sync().unwrap();
    }
}

/// Appends up to `mebibytes` MiB, and returns the number of entries that were accepted.
pub(crate) fn fill(wal: &Wal, mebibytes: usize) -> usize {
    let count = (0..16 * mebibytes).take_while(|_| wal.append(vec![7; 65_000]).is_ok()).count();
    assert!(matches!(wal.sync(), Ok(()) | Err(Error::Full)));
    count
}

/// Discards all durable entries.
pub(crate) fn drain(wal: &Wal, state_bytes: usize) {
    wal.checkpoint(wal.durable_index(), &vec![1; state_bytes]).unwrap();
    wal.trim().unwrap();
}

/// Returns the indices of all entries, after checking their payloads.
pub(crate) fn checked_indices(wal: &Wal) -> Vec<u64> {
    let entries = wal.entries(..).map(Result::unwrap);
    entries.inspect(|it| assert!(it.payload == payload(it.index))).map(|it| it.index).collect()
}

pub(crate) fn log_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join("seg")).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|it| it == "seg")).collect();
    files.sort();
    files
}

/// Returns the contents of all files below `dir`.
pub(crate) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

/// Copies a log. The copy of an open log is what a kill would leave.
pub(crate) fn copy_of(dir: &Path) -> tempfile::TempDir {
    let copy = kit::scratch::dir();
    fs::create_dir(copy.path().join("ckpt")).unwrap();
    for (path, bytes) in contents(dir) {
        let path = copy.path().join(path.strip_prefix(dir).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    copy
}

/// Returns the file and the offset of the first occurrence of `needle` below `dir`.
pub(crate) fn find(dir: &Path, needle: &[u8]) -> Option<(PathBuf, u64)> {
    // The tail file may have a second copy, which sorts after the log files.
    contents(dir).into_iter().find_map(|(path, bytes)| {
        Some((path, bytes.windows(needle.len()).position(|window| window == needle)? as u64))
    })
}

pub(crate) fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
    file.sync_all().unwrap();
}

/// Inverts one byte of the first occurrence of `needle` in the files of the subdirectory `part`.
pub(crate) fn corrupt(dir: &Path, part: &str, needle: &[u8]) {
    let (path, offset) = find(&dir.join(part), needle).unwrap();
    overwrite(&path, offset, &[!needle[0]]);
}

/// Corrupts the header of the frame whose first block contains `needle`.
pub(crate) fn corrupt_frame_header(dir: &Path, needle: &[u8]) {
    let (path, offset) = find(&dir.join("seg"), needle).unwrap();
    overwrite(&path, offset - offset % BLOCK_BYTES + 16, &[0xff; 8]);
}

/// Returns one counter of `/proc/<task>/io`.
pub(crate) fn io_counter(task: &str, name: &str) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{task}/io")).unwrap();
    let value = counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    value.unwrap().parse().unwrap()
}

/// In a child process that runs the current test, returns the directory from its parent.
pub(crate) fn child_dir() -> Option<PathBuf> {
    env::var_os(DIR_VARIABLE).map(PathBuf::from)
}

/// Runs the current test again in a child process, behind the command line `wrapper`.
pub(crate) fn run_child(wrapper: &[&str], dir: &Path) {
    let output = child(wrapper, dir).output().unwrap();
    let [report, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success() && report.contains("1 passed"), "{report}{errors}");
}

/// Runs `test` in its own process, because it measures or changes the state of the whole process.
pub(crate) fn isolated(test: impl FnOnce()) {
    let _deadline = kit::wait::Deadline::start();
    if child_dir().is_some() { test() } else { run_child(&[], &kit::scratch::root()) }
}

/// Runs the current test in a child process, and kills the child after `count` calls of
/// [`tell_parent`]. Returns the last number that the child has sent.
pub(crate) fn kill_child_after(dir: &Path, count: usize) -> u64 {
    let mut child = child(&[], dir).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut numbers = lines.filter_map(|line| line.unwrap().parse().ok());
    let number = numbers.nth(count - 1);
    child.kill().unwrap();
    child.wait().unwrap();
    numbers.last().or(number).unwrap()
}

pub(crate) fn tell_parent(number: u64) {
    // The test harness would capture the output of `println!`.
    io::stdout().write_all(format!("\n{number}\n").as_bytes()).unwrap();
}

fn child(wrapper: &[&str], dir: &Path) -> Command {
    // Without a wrapper, `env` only executes the test.
    let mut command = Command::new("env");
    command.args(wrapper).arg(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
    command.env(DIR_VARIABLE, dir);
    command
}
