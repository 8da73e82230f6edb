//! Encodes a view on the worker, piece by piece, and passes the pieces to the engine.
//!
//! The worker encodes the next piece while the engine writes the last one, so at most two pieces
//! exist. The view is also freed on the worker.

use std::{fmt, mem};

use engine::disk::Disk;
use engine::{CheckpointOrigin, Engine};
use state::{View, ViewProgress};

use crate::worker::{Task, Worker};

/// A job encodes this fraction (1/N) of the view, so that a rate limit can spread the jobs evenly.
const PIECES: u64 = 32;
/// The limits of a piece, in the unit of [`View::covered_bytes`]. The largest piece takes a few
/// milliseconds.
const PIECE_BYTES_MIN: usize = 32 << 10;
const PIECE_BYTES_MAX: usize = 4 << 20;

/// The progress of an [`Encoder`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Encoding {
    More,
    /// The engine has the whole checkpoint, and verifies it.
    Finished,
    /// The view does not match its own hash. The caller must abort the checkpoint.
    Corrupt,
}

/// How far a view is encoded, as of the last piece that the encoder has collected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ViewStatus {
    /// See [`View::covered_bytes`].
    pub(crate) covered_bytes: u64,
    /// See [`View::bytes_max`].
    pub(crate) bytes_max: u64,
    /// See [`View::freed_bytes`].
    pub(crate) freed_bytes: u64,
}

impl ViewStatus {
    fn of(view: &View) -> ViewStatus {
        ViewStatus {
            covered_bytes: view.covered_bytes(),
            bytes_max: view.bytes_max(),
            freed_bytes: view.freed_bytes(),
        }
    }
}

/// Writes one view into the engine's checkpoint of one origin.
pub(crate) struct Encoder {
    worker: Worker,
    origin: CheckpointOrigin,
    work: Work,
    status: ViewStatus,
    piece: Vec<u8>,
    /// The bytes of `piece` that the engine has accepted.
    pushed: usize,
}

enum Work {
    Paused(Box<View>),
    Running(Task<(Vec<u8>, Work)>),
    Done { is_valid: bool },
}

impl Encoder {
    /// Creates an encoder whose output starts with `head`.
    pub(crate) fn new(
        worker: &Worker,
        origin: CheckpointOrigin,
        head: Vec<u8>,
        view: View,
    ) -> Encoder {
        let (status, work) = (ViewStatus::of(&view), Work::Paused(Box::new(view)));
        Encoder { worker: worker.clone(), origin, work, status, piece: head, pushed: 0 }
    }

    /// Returns the status of the view, unless it is freed.
    pub(crate) fn view_status(&self) -> Option<ViewStatus> {
        (!matches!(self.work, Work::Done { .. })).then_some(self.status)
    }

    /// Collects a finished piece, starts the next job, and gives the engine what it accepts.
    /// `may_encode` receives [`View::covered_bytes`], and decides whether a job may start.
    ///
    /// Requires: the engine has begun the checkpoint, and no call has returned
    /// [`Encoding::Finished`].
    pub(crate) fn advance(
        &mut self,
        engine: &mut Engine<impl Disk>,
        may_encode: impl FnOnce(u64) -> bool,
    ) -> Encoding {
        self.push(engine);
        if self.is_drained()
            && let Work::Running(task) = &self.work
            && let Some((piece, work)) = task.take()
        {
            if let Work::Paused(view) = &work {
                self.status = ViewStatus::of(view);
            }
            (self.piece, self.pushed, self.work) = (piece, 0, work);
            self.push(engine);
        }
        self.work = match self.take_work() {
            Work::Paused(view) if may_encode(view.covered_bytes()) => {
                Work::Running(self.worker.spawn(move || encode(view)))
            }
            work @ (Work::Paused(_) | Work::Running(_) | Work::Done { .. }) => work,
        };
        match self.work {
            Work::Done { is_valid: false } => Encoding::Corrupt,
            Work::Done { is_valid: true } if self.is_drained() => {
                engine.checkpoint_finish(self.origin);
                Encoding::Finished
            }
            Work::Paused(_) | Work::Running(_) | Work::Done { .. } => Encoding::More,
        }
    }

    /// Whether [`Encoder::advance`] would make progress now.
    pub(crate) fn is_busy(
        &self,
        engine: &Engine<impl Disk>,
        may_encode: impl FnOnce(u64) -> bool,
    ) -> bool {
        let has_work = match &self.work {
            Work::Paused(view) => may_encode(view.covered_bytes()),
            Work::Running(task) => self.is_drained() && task.is_finished(),
            Work::Done { .. } => false,
        };
        has_work || !self.is_drained() && engine.checkpoint_room(self.origin) > 0
    }

    fn is_drained(&self) -> bool {
        self.pushed == self.piece.len()
    }

    fn push(&mut self, engine: &mut Engine<impl Disk>) {
        loop {
            let rest = &self.piece[self.pushed..];
            let bytes = rest.len().min(engine.checkpoint_room(self.origin));
            if bytes == 0 {
                return;
            }
            engine.checkpoint_push(self.origin, &rest[..bytes]);
            self.pushed += bytes;
        }
    }

    fn take_work(&mut self) -> Work {
        mem::replace(&mut self.work, Work::Done { is_valid: false })
    }
}

impl Drop for Encoder {
    fn drop(&mut self) {
        // Freeing a large view is slow. Jobs run in order, so a running job returns its view first.
        let work = self.take_work();
        if !matches!(work, Work::Done { .. }) {
            self.worker.spawn(move || drop(work));
        }
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encoder").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// The job: encodes the next piece.
fn encode(mut view: Box<View>) -> (Vec<u8>, Work) {
    let share = usize::try_from(view.bytes_max() / PIECES).unwrap_or(usize::MAX);
    let mut piece = Vec::new();
    let progress = view.next(share.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX), &mut piece);
    drop(view.release_streamed());
    let work = match progress {
        ViewProgress::More => Work::Paused(view),
        ViewProgress::Done => Work::Done { is_valid: view.is_valid() },
    };
    (piece, work)
}
