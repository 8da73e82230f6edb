//! Golden tests. Each file in `raft/tests/scenarios/` has commands, and the nodes' expected actions
//! below each command. A mismatch fails with a diff. If the change is intended, regenerate the
//! files with `UPDATE=1 cargo test -p holdfast-raft scenario_files` and review the diff.
//!
//! `SCENARIO=lease` plays only the files with that word in their name.
//! `raft/tests/scenarios/README.md` explains the commands and traces.

use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

/// How many lines around a difference are shown.
const CONTEXT_LINES: usize = 3;

fn scenarios() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let files = std::fs::read_dir(folder).expect("the scenarios directory exists");
    let wanted = std::env::var("SCENARIO").unwrap_or_default();
    let mut scenarios: Vec<PathBuf> = files
        .map(|file| file.expect("the directory is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .filter(|path| path.to_string_lossy().contains(&wanted))
        .collect();
    scenarios.sort();
    scenarios
}

#[test]
fn scenarios_match_their_golden_traces() {
    let accepts = std::env::var_os("UPDATE").is_some();
    let (mut differing, mut broken) = (0, 0);
    for path in scenarios() {
        let expected = std::fs::read_to_string(&path).unwrap();
        let name = path.display().to_string();
        // Keep playing the other scenarios if one violates an invariant.
        let Ok(actual) = catch_unwind(|| crate::player::play(&name, &expected)) else {
            broken += 1;
            continue;
        };
        if actual != expected && accepts {
            std::fs::write(&path, actual).unwrap();
        } else if actual != expected {
            differing += 1;
            eprintln!("{name}:\n{}", difference(&expected, &actual));
        }
    }
    assert_eq!(broken, 0, "scenarios violate an invariant or cannot be run");
    assert_eq!(differing, 0, "scenarios differ; UPDATE=1 accepts the lines marked with +");
}

/// A line diff of the two texts, with context.
fn difference(expected: &str, actual: &str) -> String {
    let (old, new): (Vec<&str>, Vec<&str>) = (expected.lines().collect(), actual.lines().collect());
    // common[i][j]: the length of the longest common subsequence of old[i..] and new[j..].
    let mut common = vec![vec![0; new.len() + 1]; old.len() + 1];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i][j] = if old[i] == new[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }
    let (mut i, mut j) = (0, 0);
    let mut lines = Vec::new();
    while i < old.len() || j < new.len() {
        if i < old.len() && j < new.len() && old[i] == new[j] {
            lines.push(format!("  {}", old[i]));
            (i, j) = (i + 1, j + 1);
        } else if j == new.len() || (i < old.len() && common[i + 1][j] >= common[i][j + 1]) {
            lines.push(format!("- {}", old[i]));
            i += 1;
        } else {
            lines.push(format!("+ {}", new[j]));
            j += 1;
        }
    }
    let is_near = |at: usize| {
        let around = at.saturating_sub(CONTEXT_LINES)..lines.len().min(at + CONTEXT_LINES + 1);
        lines[around].iter().any(|line| !line.starts_with("  "))
    };
    let near = (0..lines.len()).filter(|&at| is_near(at)).map(|at| lines[at].as_str());
    near.collect::<Vec<_>>().join("\n")
}

#[test]
fn difference_shows_changed_lines_with_context() {
    let old = "a\nb\nc\nd\ne\nf\ng\nh";
    let new = "a\nb\nc\nd\nE\nE\nf\ng\nh";
    assert_eq!(difference(old, new), "  b\n  c\n  d\n- e\n+ E\n+ E\n  f\n  g\n  h");
    assert_eq!(difference(old, old), "");
}
