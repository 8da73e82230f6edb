//! Decides which file to read next. It reads no clock and never waits.
//!
//! Invariants:
//! - Files are read in the order of their rotations, and each to its end.
//! - A file is entered only together with its first bytes, and only if no rotation ran meanwhile.
//!   At offset 0, nothing would show that a file has been truncated and written again.
//! - Lines that may have been lost end the command, unless the user accepts that.

use std::time::Duration;

use super::bookmark::{Bookmark, Mark, Place, Start, WINDOW_BYTES};
use super::files::{Entry, Files, Listing};
use super::reader::{Read, Reader, gzip_trailer, mark_at};
use crate::lines::{Limit, Line};
use crate::outcome::Failure;
use crate::output::notice;

/// How long a rotated file must be unchanged to count as complete, and how long a problem must last
/// to be more than a step of a rotation.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// How long a writer of the rotated file may hold back the lines of the next one.
const OVERLAP_MAX: Duration = Duration::from_secs(10);

/// The longest time that is expected between the copy and the truncation of `copytruncate`.
const TRUNCATION_DELAY_MAX: Duration = Duration::from_mins(1);

/// Lines with the bookmark after each of them.
pub(super) type Lines = Vec<(Line, Bookmark)>;

/// Reads a file across its rotations. Times are since the Unix epoch, like those of files.
pub(super) struct Follower {
    files: Files,
    skips_missed: bool,
    /// Where a new producer starts.
    start: Start,
    state: State,
    /// The file before the current one, which a slow writer may still have open.
    previous: Option<Reader>,
    /// Since when the next file has waited for a writer of the current one.
    overlap_since: Option<Duration>,
    /// Since when every attempt to change files has met a problem.
    problem_since: Option<Duration>,
}

enum State {
    /// The file with the bookmark's content has to be found.
    Searching(Bookmark),
    Reading(Box<Reader>),
    /// No file is open, and all that were modified up to `time` are done, as are the `older` ones.
    Between {
        time: Duration,
        older: Vec<u64>,
    },
}

/// The result of an attempt to change files.
enum Step {
    Wait,
    Lines(Lines),
    /// The rotated files do not contain all unread lines, for this reason.
    Gap(String),
}

impl Follower {
    /// Creates a follower that starts at the beginning of the live file.
    pub(super) fn new(mut files: Files, skips_missed: bool) -> Result<Follower, Failure> {
        files.hold_live(&[])?;
        let listing = files.list()?;
        if listing.live.is_none() {
            notice(&format!("{} does not exist yet; waiting", files.name()));
        }
        let older = || listing.rotated.iter().filter(|entry| !files.is_held(entry.id));
        let newest = older().map(|entry| entry.modified).max().unwrap_or_default();
        // The next rotated file may have the same time, because the clock of files is coarse.
        let time = newest.saturating_sub(Duration::from_nanos(1));
        let state = State::Between { time, older: older().map(|entry| entry.id).collect() };
        let (overlap_since, problem_since) = (None, None);
        let start = Start { after: newest };
        Ok(Follower {
            files,
            skips_missed,
            start,
            state,
            previous: None,
            overlap_since,
            problem_since,
        })
    }

    pub(super) fn start(&self) -> Start {
        self.start
    }

    /// Starts where an earlier run has, which stored no line.
    pub(super) fn start_again(&mut self, start: Start) {
        self.state = State::Between { time: start.after, older: Vec::new() };
    }

    /// Continues at a bookmark instead.
    pub(super) fn resume(&mut self, bookmark: Bookmark) {
        self.state = State::Searching(bookmark);
    }

    pub(super) fn name(&self) -> String {
        self.files.name()
    }

    pub(super) fn hold_new_file(&mut self) -> Result<(), Failure> {
        let in_use: Vec<u64> = self.readers().map(|reader| reader.place().file).collect();
        self.files.hold_live(&in_use)
    }

    /// Does the next step. Returns `None` if there is nothing to do for now.
    pub(super) fn poll(&mut self, limit: Limit, now: Duration) -> Result<Option<Lines>, Failure> {
        let problem_since = self.problem_since.take();
        if let Some(lines) = self.read()? {
            return Ok(Some(lines));
        }
        if let State::Reading(reader) = &self.state
            && self.files.live()?.is_some_and(|live| live.id == reader.place().file)
        {
            return Ok(None);
        }
        let is_settled = problem_since.is_some_and(|it| it.abs_diff(now) >= SETTLE_TIME);
        let accepts_gap = is_settled && self.skips_missed;
        let step = self.files.list().and_then(|listing| match self.state {
            State::Searching(bookmark) => self.search(bookmark, &listing, limit, accepts_gap),
            State::Reading(_) | State::Between { .. } => {
                self.advance(&listing, limit, now, accepts_gap)
            }
        });
        let problem = match step {
            Ok(Step::Wait) => return Ok(None),
            Ok(Step::Lines(lines)) => return Ok(Some(lines)),
            Ok(Step::Gap(reason)) => Failure::failed(format!("lines may be missing: {reason}"))
                .hint(
                    "decompress the rotated files or name them with --rotated, and run the command \
                 again; --skip-missed continues with the next file; logrotate's `delaycompress` \
                 keeps the newest rotated file readable",
                ),
            Err(failure) => failure,
        };
        self.problem_since = problem_since.or(Some(now));
        if is_settled { Err(problem) } else { Ok(None) }
    }

    fn readers(&self) -> impl Iterator<Item = &Reader> {
        let current = if let State::Reading(reader) = &self.state { Some(&**reader) } else { None };
        current.into_iter().chain(&self.previous)
    }

    /// Reads on in the open files. Returns `None` at their ends.
    fn read(&mut self) -> Result<Option<Lines>, Failure> {
        let State::Reading(reader) = &mut self.state else { return Ok(None) };
        match self.previous.as_mut().map(Reader::read).transpose()? {
            Some(Read::Lines(lines)) => return Ok(Some(late_lines(lines, reader.place()))),
            Some(Read::Replaced) => self.previous = None,
            Some(Read::End) | None => {}
        }
        let previous = self.previous.as_ref().map(|previous| previous.place().mark);
        match reader.read()? {
            Read::Lines(lines) => Ok(Some(current_lines(lines, previous))),
            Read::End => Ok(None),
            Read::Replaced => {
                self.state = State::Searching(Bookmark { current: reader.place(), previous });
                Ok(None)
            }
        }
    }

    fn search(
        &mut self,
        bookmark: Bookmark,
        listing: &Listing,
        limit: Limit,
        accepts_gap: bool,
    ) -> Result<Step, Failure> {
        let place = bookmark.current;
        if let Some(entry) = find(place, listing)? {
            let reader = Reader::at(entry, place, limit)?;
            if let (Some(mark), None) = (bookmark.previous, &self.previous) {
                let older = listing.rotated.iter().take_while(|older| older.id != entry.id);
                if let Some(older) = first_with(mark, older.collect::<Vec<_>>().into_iter().rev())?
                {
                    // Only the mark of the previous file is ever stored.
                    self.previous = Some(Reader::at(older, Place { mark, ..place }, limit)?);
                }
            }
            if !listing.is_live(entry.id) {
                notice(&format!("continuing at byte {} of {}", place.mark.offset, entry.name()));
            }
            self.files.release(entry.id);
            self.state = State::Reading(Box::new(reader));
            return Ok(Step::Lines(Vec::new()));
        }
        let (mut time, mut older) = (place.modified, Vec::new());
        if let Some(done) = find_finished(place, listing)? {
            let upto = listing.rotated.iter().take_while(|entry| entry.id != done.id);
            older.extend(upto.chain([done]).map(|entry| entry.id));
            // A slow writer may have written the place's line after the next file's last line.
            time = time.saturating_sub(OVERLAP_MAX);
        } else {
            let (offset, name) = (place.mark.offset, self.files.name());
            let reason = format!(
                "the file that was {name} is stored up to byte {offset}, and has since been \
                 deleted, compressed, truncated or given an unknown name"
            );
            if !accepts_gap {
                return Ok(Step::Gap(reason));
            }
            warn_of_gap(&reason);
        }
        if let Some(mark) = bookmark.previous {
            let before = listing.rotated.iter().filter(|entry| entry.created <= place.modified);
            older.extend(first_with(mark, before.rev())?.map(|entry| entry.id));
        }
        (self.state, self.previous) = (State::Between { time, older }, None);
        Ok(Step::Lines(Vec::new()))
    }

    /// Moves on to the next file that has content, once the open files are complete.
    fn advance(
        &mut self,
        listing: &Listing,
        limit: Limit,
        now: Duration,
        accepts_gap: bool,
    ) -> Result<Step, Failure> {
        let Some((next, gap)) = self.successor(listing)? else { return Ok(Step::Wait) };
        let is_live = listing.is_live(next.id);
        if !is_live
            && awaits_truncation(next, listing)?
            && next.modified.abs_diff(now) < TRUNCATION_DELAY_MAX
        {
            return Ok(Step::Wait);
        }
        if let State::Reading(reader) = &mut self.state {
            let is_complete = reader.modified()?.max(next.created).abs_diff(now) >= SETTLE_TIME;
            if !is_complete && self.overlap_since.get_or_insert(now).abs_diff(now) < OVERLAP_MAX {
                return Ok(Step::Wait);
            }
            if let Some(lines) = self.finish(is_complete)? {
                return Ok(Step::Lines(lines));
            }
        }
        if let Some(reason) = gap.clone().filter(|_| !accepts_gap) {
            return Ok(Step::Gap(reason));
        }
        let mut reader = Reader::at_start(next, limit)?;
        let lines = loop {
            match reader.read()? {
                Read::Lines(lines) if lines.is_empty() => {}
                Read::Lines(lines) => break lines,
                Read::End if !is_live => break Vec::new(),
                Read::End | Read::Replaced => return Ok(Step::Wait),
            }
        };
        if !self.files.list()?.has_same_files(listing) {
            return Ok(Step::Wait);
        }
        if let Some(reason) = &gap {
            warn_of_gap(reason);
        }
        self.files.release(next.id);
        self.overlap_since = None;
        self.previous = match std::mem::replace(&mut self.state, State::Reading(Box::new(reader))) {
            State::Reading(previous) => Some(*previous),
            State::Searching(_) | State::Between { .. } => None,
        };
        let previous = self.previous.as_ref().map(|previous| previous.place().mark);
        Ok(Step::Lines(current_lines(lines, previous)))
    }

    /// Returns what is left in the previous file, and in the current one if it `is_complete`. That
    /// includes a last line without an ending.
    fn finish(&mut self, is_complete: bool) -> Result<Option<Lines>, Failure> {
        if let Some(lines) = self.read()? {
            return Ok(Some(lines));
        }
        let State::Reading(reader) = &mut self.state else { return Ok(Some(Vec::new())) };
        let (mut lines, mut previous) = (Vec::new(), None);
        if let Some(older) = &mut self.previous {
            lines = late_lines(older.finish()?, reader.place());
            previous = Some(older.place().mark);
        }
        if is_complete && lines.is_empty() {
            lines = current_lines(reader.finish()?, previous);
        }
        if lines.is_empty() {
            return Ok(None);
        }
        notice(&format!(
            "warning: {} was rotated within a line, which is stored as it is",
            reader.name()
        ));
        Ok(Some(lines))
    }

    /// Returns the next file with content, and the reason if lines before it may be missing.
    fn successor<'a>(
        &self,
        listing: &'a Listing,
    ) -> Result<Option<(&'a Entry, Option<String>)>, Failure> {
        let (time, mut older, current) = match &self.state {
            State::Reading(reader) => (reader.modified()?, Vec::new(), Some(reader.place().file)),
            State::Between { time, older } => (*time, older.clone(), None),
            State::Searching(_) => return Ok(None),
        };
        older.extend(self.readers().map(|reader| reader.place().file));
        let index = listing.rotated.iter().position(|entry| Some(entry.id) == current);
        let is_newer = |(at, entry): &(usize, &Entry)| match index {
            Some(index) => *at > index,
            None => entry.modified > time || self.files.is_held(entry.id),
        };
        let newer = listing.rotated.iter().enumerate().filter(is_newer);
        let newer: Vec<_> = newer.filter(|(_, entry)| !older.contains(&entry.id)).collect();
        let has_lines = |entry: &&Entry| entry.bytes > 0 && !entry.is_compressed;
        let named = newer.iter().map(|(_, entry)| *entry).find(has_lines);
        let unnamed = listing.unnamed.iter().find(has_lines);
        let rotated = unnamed.into_iter().chain(named).min_by_key(|entry| entry.created);
        let Some(next) = rotated.or(listing.live.as_ref().filter(has_lines)) else {
            return Ok(None);
        };

        let is_unnamed = unnamed.is_some_and(|unnamed| unnamed.id == next.id);
        let skipped = || newer.iter().take_while(|(_, entry)| entry.id != next.id);
        let mut compressed = skipped().map(|(_, entry)| *entry).filter(|entry| {
            entry.is_compressed
                && gzip_trailer(entry).is_none_or(|trailer| trailer != (0, 0))
                && (!is_unnamed || entry.modified < next.modified)
        });
        // A compressor that keeps no times makes the current file look like a newer one.
        let may_be_current = current.is_some()
            && index.is_none()
            && !listing.rotated.iter().any(|entry| entry.is_compressed && entry.modified == time);
        let mut gap = (compressed.nth(may_be_current.into()))
            .map(|entry| format!("{} was compressed before it was read", entry.name()));
        if let Some(index) = index.filter(|_| gap.is_none() && !is_unnamed) {
            let mut indexes = [index].into_iter().chain(skipped().map(|(at, _)| *at));
            gap = indexes.find(|at| listing.lacks_file_after(*at)).map(|at| {
                format!("the file that was rotated after {} is gone", listing.rotated[at].name())
            });
        }
        // Other files with such a name may have come and gone since the last poll.
        if let State::Reading(reader) = &self.state
            && !listing.has(reader.place().file)
            && reader.has_name()?
        {
            let name = self.files.name();
            gap.get_or_insert(format!("{name} was rotated to an unknown name"));
        }
        Ok(Some((next, gap)))
    }
}

/// Finds the file that continues `place`. The first row that applies decides.
///
/// | file with the place's mark | what has happened |
/// | --- | --- |
/// | It has the place's ID, and is not live | A rename |
/// | The oldest rotated one that is newer than the place | `copytruncate`, or a decompression |
/// | The live one | Nothing, or a move to another disk |
/// | The newest rotated one that is not newer than the place | As in the second row |
///
/// Many files start with the same few lines. A file with another ID therefore counts only if the
/// mark covers a whole window, if the place's file was truncated, or if it was restored.
fn find(place: Place, listing: &Listing) -> Result<Option<&Entry>, Failure> {
    let renamed = listing.rotated.iter().chain(&listing.unnamed).filter(|it| it.id == place.file);
    if let Some(entry) = first_with(place.mark, renamed)? {
        return Ok(Some(entry));
    }
    let is_live = listing.is_live(place.file);
    let is_truncated = listing.has(place.file);
    let is_distinct = place.mark.offset >= WINDOW_BYTES as u64;
    let copies =
        || listing.rotated.iter().filter(|it| is_truncated || is_distinct || it.is_restored);
    let live = first_with(place.mark, listing.live.iter().filter(|_| is_live || is_distinct))?;
    // A file that is older than the live one is its predecessor, and not a copy of it.
    let is_copy = |copy: &&Entry| {
        copy.modified > place.modified
            && live.is_none_or(|live| !is_live || copy.created >= live.created)
    };
    match first_with(place.mark, copies().filter(is_copy))? {
        Some(copy) if live.is_none() || !awaits_truncation(copy, listing)? => Ok(Some(copy)),
        _ if live.is_some() => Ok(live),
        _ => first_with(place.mark, copies().rev().filter(|copy| is_about(copy, place))),
    }
}

/// Finds a rotated file of which all lines are before `place`.
fn find_finished(place: Place, listing: &Listing) -> Result<Option<&Entry>, Failure> {
    let size = u32::try_from(place.mark.offset % (1 << 32)).expect("a remainder of 2^32 fits");
    let mut recent =
        listing.rotated.iter().filter(|entry| entry.modified + SETTLE_TIME >= place.modified);
    if let Some(entry) = recent.find(|it| gzip_trailer(it) == Some((place.checksum, size))) {
        return Ok(Some(entry));
    }
    // The lines that were written between the copy and the truncation are not in the copy.
    let is_truncated = listing.has(place.file);
    let copy = listing.rotated.iter().rfind(|entry| entry.created <= place.modified);
    let copy =
        copy.filter(|it| is_truncated && it.bytes < place.mark.offset && is_about(it, place));
    first_with(place.head, copy)
}

/// Returns whether a file was last written at about the time of `place`, or later.
fn is_about(entry: &Entry, place: Place) -> bool {
    entry.modified + TRUNCATION_DELAY_MAX >= place.modified
}

/// Returns whether the live file is older than the rotated file `copy`, and still has its content.
fn awaits_truncation(copy: &Entry, listing: &Listing) -> Result<bool, Failure> {
    let Some(live) = listing.live.as_ref().filter(|live| live.created < copy.created) else {
        return Ok(false);
    };
    Ok(mark_at(live, copy.bytes)? == mark_at(copy, copy.bytes)?)
}

/// Returns the first of the uncompressed files that has `mark`.
fn first_with<'a>(
    mark: Mark,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Result<Option<&'a Entry>, Failure> {
    for entry in entries.into_iter().filter(|entry| !entry.is_compressed) {
        if mark_at(entry, mark.offset)? == Some(mark) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

fn current_lines(lines: Vec<(Line, Place)>, previous: Option<Mark>) -> Lines {
    lines.into_iter().map(|(line, current)| (line, Bookmark { current, previous })).collect()
}

fn late_lines(lines: Vec<(Line, Place)>, current: Place) -> Lines {
    let bookmark = |place: Place| Bookmark { current, previous: Some(place.mark) };
    lines.into_iter().map(|(line, place)| (line, bookmark(place))).collect()
}

fn warn_of_gap(reason: &str) {
    notice(&format!("warning: lines may be missing: {reason}; continuing with the next file"));
}
