//! Opens data directories that earlier releases wrote. They are stored in `tests/golden/`, whose
//! README describes how they were created.

mod contents;
mod degraded;
mod directories;
mod levels;
mod nodes;
