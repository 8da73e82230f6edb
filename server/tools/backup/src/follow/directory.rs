//! Checks the path of a directory archive before the agent creates it.
//!
//! A mistyped URL is also a valid path, and an archive in the wrong place looks healthy until it is
//! needed.

use std::fs;
use std::path::Path;

use ctl::outcome::Failure;

use crate::target::directory;

/// Fails unless `path` exists, or is a plausible new directory in an existing one. With
/// `creates_parents`, creates the missing ancestors instead.
pub(super) fn prepare(path: &Path, creates_parents: bool) -> Result<(), Failure> {
    let (text, parent) = (path.to_string_lossy(), directory(path));
    if path.exists() {
        return Ok(());
    }
    let first = text.split('/').next().unwrap_or_default();
    let problem = if first.starts_with(['"', '\'']) || first.starts_with(char::is_whitespace) {
        Some("starts with a quote or a space")
    } else if first.starts_with(['~', '$']) {
        Some("starts with a `~` or a variable that no shell has expanded")
    } else if first.contains(':') || ["s3//", "gs//", "az//"].iter().any(|it| text.starts_with(it))
    {
        Some("looks like a remote location, but is not an s3://, gs:// or az:// URL")
    } else {
        None
    };
    if let Some(problem) = problem {
        return Err(Failure::usage(format!("the archive `{text}` {problem}"))
            .hint("for a local directory of that name, start the path with ./"));
    }
    let parent_name = parent.display();
    if creates_parents {
        let failure = |error| Failure::failed(format!("cannot create {parent_name}: {error}"));
        return fs::create_dir_all(parent).map_err(failure);
    }
    if parent.try_exists().is_ok_and(|exists| !exists) {
        let message = format!("cannot create the archive {text}: {parent_name} does not exist");
        return Err(Failure::failed(message)
            .hint("check the path and that its volume is mounted, or pass --create-parents"));
    }
    Ok(())
}
