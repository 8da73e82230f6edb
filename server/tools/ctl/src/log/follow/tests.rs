//! Tests of the follower on real files, without a cluster. A `restart` keeps only the bookmark.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::bookmark::Bookmark;
use super::files::{Files, Pattern, modified};
use super::follower::Follower;
use crate::lines::{Limit, Oversized};

const LIMIT: Limit = Limit { bytes_max: 2_000, oversized: None, hint: None };

/// Follows the file `app.log` in a directory of its own.
struct Shipper {
    directory: TempDir,
    follower: Option<Follower>,
    bookmark: Option<Vec<u8>>,
    pattern: Option<&'static str>,
    skips_missed: bool,
    limit: Limit,
}

impl Shipper {
    fn new() -> Shipper {
        let directory = tempfile::tempdir().unwrap();
        let (follower, bookmark, pattern) = (None, None, None);
        Shipper { directory, follower, bookmark, pattern, skips_missed: false, limit: LIMIT }
    }

    /// Creates a shipper that has stored the line `a`.
    fn started() -> Shipper {
        let mut shipper = Shipper::new();
        shipper.write("app.log", "a\n");
        assert_eq!(shipper.ship(), "a");
        shipper
    }

    /// Returns one such shipper that keeps running, and one that is down.
    fn running_and_down() -> [Shipper; 2] {
        let mut down = Shipper::started();
        down.restart();
        [Shipper::started(), down]
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a time of the file system's coarse clock that is later than all earlier changes.
    fn tick(&self) -> Duration {
        let now = || modified(&tempfile::tempfile_in(&self.directory).unwrap().metadata().unwrap());
        let start = now();
        std::iter::repeat_with(now).find(|now| *now > start).unwrap()
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let file = OpenOptions::new().create(true).append(true).open(self.path(name));
        file.unwrap().write_all(bytes.as_ref()).unwrap();
        self.tick();
    }

    fn shell(&self, script: &str) {
        let status = Command::new("sh").args(["-ec", script]).current_dir(&self.directory).status();
        assert!(status.unwrap().success(), "{script}");
        self.tick();
    }

    /// Shifts the rotated files, and then runs `script` to make `app.log.1`.
    fn rotate_with(&self, script: &str) {
        self.shell(&format!(
            "for n in 4 3 2 1; do for z in '' .gz; do
                 if [ -e app.log.$n$z ]; then mv app.log.$n$z app.log.$((n + 1))$z; fi
             done; done; {script}"
        ));
    }

    fn rename(&self) {
        self.rotate_with("mv app.log app.log.1; : > app.log");
    }

    fn copy_and_truncate(&self) {
        self.rotate_with("cp app.log app.log.1; : > app.log");
    }

    fn restart(&mut self) {
        self.follower = None;
    }

    fn follower(&mut self) -> &mut Follower {
        let pattern =
            self.pattern.map(|it| Pattern::parse(self.path(it).to_str().unwrap()).unwrap());
        let files = Files::new(self.path("app.log"), pattern);
        self.follower.get_or_insert_with(|| {
            let mut follower = Follower::new(files, self.skips_missed).unwrap();
            if let Some(bookmark) = &self.bookmark {
                follower.resume(Bookmark::decode(bookmark).unwrap());
            }
            follower
        })
    }

    /// Polls at each of the `times` until nothing is left. Returns the lines, separated by spaces,
    /// and then the error.
    fn ship_at(&mut self, times: impl Iterator<Item = Duration>) -> String {
        let (mut shipped, limit) = (Vec::new(), self.limit);
        'times: for now in times {
            loop {
                self.follower().hold_new_file().unwrap();
                match self.follower().poll(limit, now) {
                    Ok(None) => break,
                    Ok(Some(lines)) => {
                        for (line, bookmark) in lines {
                            shipped.push(String::from_utf8(line.value.into()).unwrap());
                            self.bookmark = Some(bookmark.encode());
                        }
                    }
                    Err(failure) => {
                        let directory = format!("{}/", self.directory.path().display());
                        shipped.push(format!("error: {}", failure.message.replace(&directory, "")));
                        self.restart();
                        break 'times;
                    }
                }
            }
        }
        shipped.join(" ")
    }

    /// Ships for a simulated half minute.
    fn ship(&mut self) -> String {
        let now = self.tick();
        self.ship_at((1..10).map(|step| now + Duration::from_secs(3 * step)))
    }

    /// Ships at the moment when the live file was last written.
    fn ship_at_once(&mut self) -> String {
        let now = modified(&fs::metadata(self.path("app.log")).unwrap());
        self.ship_at([now; 3].into_iter())
    }

    #[track_caller]
    fn expect_gap(&mut self, before: &str, reason: &str) {
        let shipped = self.ship();
        let (lines, error) = shipped.split_once("error: lines may be missing").expect(&shipped);
        assert!(lines.trim() == before && error.contains(reason), "{shipped}");
        self.skips_missed = true;
    }
}

#[test]
fn line_is_shipped_once_it_has_its_ending() {
    for mut shipper in Shipper::running_and_down() {
        shipper.write("app.log", "b\r\npay 25");
        assert_eq!(shipper.ship(), "b");
        shipper.restart();
        assert_eq!(shipper.ship(), "");
        shipper.write("app.log", "00\n");
        assert_eq!(shipper.ship(), "pay 2500");
    }
}

#[test]
fn new_producer_waits_for_the_file_and_ignores_earlier_rotations() {
    let mut shipper = Shipper::new();
    shipper.write("app.log.1", "old\n");
    assert_eq!(shipper.ship(), "");
    shipper.write("app.log", "a\n");
    shipper.copy_and_truncate();
    shipper.write("app.log", "b\n");
    assert_eq!(shipper.ship(), "a b");
}

#[test]
fn several_rotations_of_either_kind_lose_nothing() {
    for rotate in [Shipper::rename, Shipper::copy_and_truncate] {
        for mut shipper in Shipper::running_and_down() {
            for lines in ["b\n", "c\nlonger than the first file\n", "", "d\n"] {
                shipper.write("app.log", lines);
                rotate(&shipper);
            }
            shipper.write("app.log", "e\n");
            shipper.write("app.log.lock", "not a rotated file\n");
            assert_eq!(shipper.ship(), "b c longer than the first file d e");
            shipper.restart();
            assert_eq!(shipper.ship(), "");
        }
    }
}

#[test]
fn other_names_of_rotated_files_are_put_in_order() {
    for (pattern, names) in [
        (None, ["app.log-20261231", "app.log-20270101"]),
        (None, ["app.log.31-12-2026", "app.log.01-01-2027"]),
        (None, ["app.log.1", "app.log.2"]),
        (Some("old/app-*.log"), ["old/app-2026-12-31T23.log", "old/app-2027-01-01T00.log"]),
    ] {
        let mut shipper = Shipper::started();
        shipper.restart();
        shipper.pattern = pattern;
        for (name, line) in names.into_iter().zip(["b\n", "c\n"]) {
            shipper.write("app.log", line);
            shipper.shell(&format!("mkdir -p old; mv app.log {name}"));
        }
        shipper.write("app.log", "d\n");
        assert_eq!(shipper.ship(), "b c d", "{names:?}");
    }
}

#[test]
fn rotated_file_with_another_name_is_a_gap_until_it_is_named() {
    let mut shipper = Shipper::started();
    shipper.restart();
    shipper.shell("echo b >> app.log; mv app.log app.old; echo c > app.log");
    shipper.expect_gap("", "stored up to byte 2");
    (shipper.skips_missed, shipper.pattern) = (false, Some("app.old"));
    assert_eq!(shipper.ship(), "b c");
}

#[test]
fn lines_of_a_slow_writer_of_the_renamed_file_are_shipped() {
    for mut shipper in Shipper::running_and_down() {
        shipper.rename();
        shipper.write("app.log", "c\n");
        assert_eq!(shipper.ship_at_once(), "");
        shipper.write("app.log.1", "b\n");
        assert_eq!(shipper.ship(), "b c");
        shipper.write("app.log.1", "late\n");
        assert_eq!(shipper.ship(), "late");
        shipper.restart();
        shipper.write("app.log.1", "later\n");
        shipper.write("app.log", "d\n");
        assert_eq!(shipper.ship(), "later d");
    }
}

#[test]
fn last_line_of_a_rotated_file_needs_no_ending() {
    for mut shipper in Shipper::running_and_down() {
        for rest in ["b", "c"] {
            shipper.write("app.log", rest);
            shipper.rename();
        }
        shipper.write("app.log", "d\n");
        assert_eq!(shipper.ship(), "b c d");
        shipper.restart();
        assert_eq!(shipper.ship(), "");
    }
}

#[test]
fn copy_is_not_shipped_before_the_truncation() {
    let mut shipper = Shipper::started();
    shipper.restart();
    shipper.copy_and_truncate();
    shipper.write("app.log", "b\n");
    shipper.rotate_with("cp app.log app.log.1");
    assert_eq!(shipper.ship(), "");
    shipper.shell(": > app.log; echo c >> app.log");
    assert_eq!(shipper.ship(), "b c");
}

#[test]
fn line_between_the_copy_and_the_truncation_is_no_gap() {
    for restarts in [false, true] {
        let mut shipper = Shipper::started();
        shipper.shell("cp app.log app.log.1");
        shipper.write("app.log", "b\n");
        assert_eq!(shipper.ship(), "b");
        if restarts {
            shipper.restart();
        }
        shipper.shell(": > app.log; echo c >> app.log");
        assert_eq!(shipper.ship(), "c");
    }
}

#[test]
fn file_that_starts_like_its_copy_is_not_taken_for_it() {
    let mut shipper = Shipper::started();
    shipper.restart();
    shipper.write("app.log", "b\n");
    shipper.copy_and_truncate();
    shipper.write("app.log", "a\nc\n");
    assert_eq!(shipper.ship(), "b a c");
}

#[test]
fn hole_of_a_writer_without_append_mode_is_no_part_of_a_line() {
    let mut shipper = Shipper::started();
    shipper.copy_and_truncate();
    let mut file = File::options().write(true).open(shipper.path("app.log")).unwrap();
    file.seek(SeekFrom::Start(300_000)).unwrap();
    file.write_all(b"b\n").unwrap();
    assert_eq!(shipper.ship(), "b");
}

#[test]
fn running_follower_reads_files_that_are_compressed_or_deleted() {
    let mut shipper = Shipper::started();
    for (line, removal) in [("b\n", "gzip"), ("c\n", "gzip"), ("d\n", "rm")] {
        shipper.write("app.log", line);
        shipper.rename();
        shipper.shell(&format!("{removal} app.log.1"));
        shipper.follower().hold_new_file().unwrap();
    }
    shipper.write("app.log", "e\n");
    assert_eq!(shipper.ship(), "b c d e");
}

#[test]
fn lost_rest_of_a_file_is_an_error_until_it_is_accepted() {
    // The new file may get the inode number of a deleted one, and it has the same first line.
    for loss in ["rm app.log", "mv app.log app.log.1; gzip app.log.1"] {
        let mut shipper = Shipper::started();
        shipper.restart();
        shipper.write("app.log", "lost\n");
        shipper.shell(loss);
        shipper.write("app.log", "a\nb\n");
        shipper.expect_gap("", "stored up to byte 2");
        assert_eq!(shipper.ship(), "a b");
    }
    for mut shipper in Shipper::running_and_down() {
        shipper.shell("echo lost >> app.log; echo other > app.log");
        shipper.expect_gap("", "truncated");
        assert_eq!(shipper.ship(), "other");
    }
}

#[test]
fn lost_file_between_two_others_is_an_error_until_it_is_accepted() {
    for (loss, reason) in [("rm", "after `app.log.2` is gone"), ("gzip", "`app.log.1.gz` was")] {
        for mut shipper in Shipper::running_and_down() {
            for line in ["b\n", "lost\n"] {
                shipper.write("app.log", line);
                shipper.rename();
            }
            shipper.shell(&format!("{loss} app.log.1; echo c >> app.log"));
            shipper.expect_gap("b", reason);
            assert_eq!(shipper.ship(), "c");
        }
    }
}

#[test]
fn compressed_file_is_no_gap_if_all_its_lines_are_stored() {
    for rotate in [Shipper::rename, Shipper::copy_and_truncate] {
        for mut shipper in Shipper::running_and_down() {
            for _ in 0..2 {
                rotate(&shipper);
                shipper.shell("gzip app.log.1");
            }
            shipper.write("app.log", "b\n");
            assert_eq!(shipper.ship(), "b");
        }
    }
}

#[test]
fn decompression_closes_a_gap() {
    let mut shipper = Shipper::started();
    shipper.restart();
    for line in ["b\n", "c\n"] {
        shipper.write("app.log", line);
        shipper.rename();
    }
    shipper.shell("gzip app.log.2; echo d >> app.log");
    shipper.expect_gap("", "compressed");
    shipper.skips_missed = false;
    shipper.shell("gunzip app.log.2.gz");
    assert_eq!(shipper.ship(), "b c d");
}

#[test]
fn windows_files_give_clean_lines_across_restarts() {
    let text = "\u{feff}a\r\nਊ😀\r\n";
    for bytes in [text.into(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()] {
        let (mut shipper, mut polls) = (Shipper::new(), Vec::new());
        for byte in bytes {
            shipper.write("app.log", [byte]);
            polls.push(shipper.ship());
            shipper.restart();
        }
        polls.retain(|lines| !lines.is_empty());
        assert_eq!(polls, ["a", "ਊ😀"]);
    }
}

#[test]
fn long_line_fails_after_the_earlier_lines_unless_it_has_a_policy() {
    for length in [2_001, 600_000] {
        let mut shipper = Shipper::started();
        shipper.write("app.log", format!("b\n{}\nc\n", "x".repeat(length)));
        let error = "error: the line at byte 4 of `app.log` exceeds the limit of 2000 bytes";
        assert_eq!(shipper.ship(), format!("b {error}"));
        shipper.limit.oversized = Some(Oversized::Truncate);
        assert_eq!(shipper.ship(), format!("{} c", "x".repeat(2_000)));
        shipper.restart();
        assert_eq!(shipper.ship(), "");
    }
}

/// Regression: a late write to the previous file made it look like a copy, and it was shipped again.
#[test]
fn predecessor_with_the_same_header_is_not_taken_for_a_copy() {
    let mut shipper = Shipper::started();
    shipper.write("app.log", "b\n");
    shipper.rename();
    shipper.write("app.log", "a\n");
    assert_eq!(shipper.ship(), "b a");
    shipper.restart();
    shipper.write("app.log.1", "late\n");
    assert_eq!(shipper.ship(), "late");
}

/// Regression: the error for an unterminated last line occurred only once, and the line was dropped.
#[test]
fn long_last_line_of_a_rotated_file_is_an_error() {
    let mut shipper = Shipper::started();
    shipper.write("app.log", "x".repeat(LIMIT.bytes_max + 1));
    shipper.rename();
    shipper.write("app.log", "b\n");
    let result = shipper.ship();
    assert!(result.starts_with("error: the last line of"), "{result}");
}

#[test]
fn one_lost_file_between_two_rotated_ones_is_a_gap() {
    let mut shipper = Shipper::started();
    shipper.restart();
    for line in ["b\n", "lost\n", "c\n"] {
        shipper.write("app.log", line);
        shipper.rename();
    }
    shipper.shell("rm app.log.2");
    shipper.expect_gap("b", "after `app.log.3` is gone");
}

/// Regression: a running follower silently skipped the files between two polls if it could not list them.
#[test]
fn rotation_to_an_unknown_name_is_a_gap_also_for_a_running_follower() {
    let mut shipper = Shipper::started();
    shipper.shell("echo b >> app.log; mv app.log app.1.log; echo c > app.log");
    shipper.shell("mv app.log app.2.log; echo d > app.log");
    shipper.expect_gap("b", "rotated to an unknown name");
    (shipper.skips_missed, shipper.pattern) = (false, Some("app.*.log"));
    assert_eq!(shipper.ship(), "c d");
}
