//! Ships a rotating file into a log and feeds a worker from that log, while the shipper, the reader,
//! the worker and the node are killed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use kit::wait;
use rustix::process::{Pid, Signal, kill_process};

use super::{log, status};
use crate::support::{Node, Process, words};

const LINES_PER_FILE: u64 = 700;
const LINES_PER_WRITE: u64 = 7;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Appends its batch to the file `done`. If the file `before` or `after` exists, it waits there to be
/// killed. The empty line separates a batch from the rest of a killed write.
const WORKER: &str = r#"
    stop() { if [ -e $1 ]; then echo $$ > pid; exec sleep 600; fi; }
    lines=$(cut -f2); stop before; printf '\n%s\n' "$lines" >> done; stop after"#;

#[test]
fn pipeline_survives_kills_of_each_program() {
    run_pipeline(3, 3);
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn pipeline_survives_fifty_kills_of_each_program() {
    run_pipeline(50, 10);
}

fn run_pipeline(kills: u64, kills_per_node_kill: u64) {
    let mut node = Node::start();
    let directory = node.files().root().to_owned();
    let (stop_writer, stopped) = mpsc::channel();
    let (mut shipper, mut reader) = (start_shipper(&node), start_reader(&node));
    node.files().write("app.log", line(0));
    wait::until("the first line is done", || done_bytes(&node) > 0);
    let writer = thread::spawn(move || write_lines(&directory, &stopped));
    for round in 1..=kills {
        wait_for_progress(&node, "the shipper stores lines", || stored_count(&node));
        kill(&node, &mut shipper);
        shipper = start_shipper(&node);

        wait_for_progress(&node, "the worker gets lines", || done_bytes(&node));
        kill(&node, &mut reader);
        reader = start_reader(&node);

        wait_for_progress(&node, "the new reader feeds the worker", || done_bytes(&node));
        kill_worker(&node, if round % 2 == 0 { "before" } else { "after" });
        assert_eq!(reader.wait().code(), Some(137), "{}", node.files().read("errors"));
        reader = start_reader(&node);

        if round % kills_per_node_kill == 0 {
            wait_for_progress(&node, "the reader has connected", || done_bytes(&node));
            node.kill();
            node.start_again();
        }
    }
    drop(stop_writer);
    let written = writer.join().unwrap();
    // On a busy machine, the backlog can take longer than one wait.
    let backlog = || {
        let status = status(&node);
        let [stored, lag] = [&status["messages"], &status["consumers"][0]["lag"]];
        (written.saturating_sub(stored.as_u64().unwrap()), lag.as_u64().unwrap())
    };
    let mut left = backlog();
    while left != (0, 0) {
        let changed = wait::within(wait::TIMEOUT, || Some(backlog()).filter(|now| *now != left));
        left = changed.unwrap_or_else(|| {
            panic!("{left:?} lines stay unstored and unread: {}", node.files().read("errors"))
        });
    }
    kill(&node, &mut shipper);

    let expected: Vec<u64> = (0..written).collect();
    let stored = log(&node, "read l").expect(0, &[]);
    let value = |it: &str| number(it.split_once('\t').unwrap().1).expect(it);
    let mut stored: Vec<u64> = stored.text().lines().map(value).collect();
    stored.sort_unstable();
    assert!(stored == expected, "{} of {written} lines are stored", stored.len());
    let done: Vec<u64> = node.files().read("done").lines().filter_map(number).collect();
    assert!(
        done.iter().collect::<BTreeSet<_>>().into_iter().eq(&expected),
        "the worker lacks lines"
    );
    let (rotations, repeated) = (written / LINES_PER_FILE, done.len() - expected.len());
    eprintln!("{written} lines, {rotations} rotations; the worker got {repeated} lines again");
}

fn start(node: &Node, arguments: &[&str]) -> Process {
    let errors = append_to(&node.files().root().join("errors"));
    Process::spawn(node.client(arguments).stdout(Stdio::null()).stderr(errors))
}

fn start_shipper(node: &Node) -> Process {
    start(node, &words("log append l --follow app.log --as shipper"))
}

fn start_reader(node: &Node) -> Process {
    let arguments = words("log read l --follow --as worker --batch 500 -- sh -c");
    start(node, &[&arguments[..], &[WORKER]].concat())
}

/// Kills a program, which must still be running.
#[track_caller]
fn kill(node: &Node, program: &mut Process) {
    program.signal(Signal::KILL);
    assert_eq!(program.wait().code(), None, "{}", node.files().read("errors"));
}

/// Kills the worker before or after it has recorded a batch.
fn kill_worker(node: &Node, moment: &str) {
    let (pid_file, request) = (node.files().write("pid", ""), node.files().write(moment, ""));
    let pid = wait::until_some("the worker waits", || {
        fs::read_to_string(&pid_file).unwrap().strip_suffix('\n')?.parse().ok()
    });
    fs::remove_file(request).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
}

fn stored_count(node: &Node) -> u64 {
    status(node)["messages"].as_u64().unwrap_or(0)
}

fn done_bytes(node: &Node) -> u64 {
    fs::metadata(node.files().path("done")).map_or(0, |metadata| metadata.len())
}

#[track_caller]
fn wait_for_progress(node: &Node, what: &str, measure: impl Fn() -> u64) {
    let start = measure();
    let has_progressed = wait::within(wait::TIMEOUT, || (measure() > start).then_some(()));
    assert!(has_progressed.is_some(), "timed out until {what}: {}", node.files().read("errors"));
}

/// Writes numbered lines until `stopped` is closed, and returns their count. Of three rotations, one
/// copies and truncates the file, and one has a write to the renamed file after the new file's first.
fn write_lines(directory: &Path, stopped: &Receiver<()>) -> u64 {
    let path = directory.join("app.log");
    let (mut file, mut late, mut count) = (append_to(&path), None::<File>, 1);
    while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for _ in 0..LINES_PER_WRITE {
            let text = line(count);
            if let Some(mut late) = late.take_if(|_| count % LINES_PER_FILE == 20) {
                late.write_all(text.as_bytes()).unwrap();
            } else {
                // A reader can see half of a line.
                for half in text.as_bytes().chunks(text.len() / 2 + 1) {
                    file.write_all(half).unwrap();
                }
            }
            count += 1;
            if count % LINES_PER_FILE != 0 {
                continue;
            }
            let rotation = count / LINES_PER_FILE;
            let rotated = directory.join(format!("app.log-{}", 1_800_000_000 + rotation));
            if rotation % 3 == 2 {
                fs::copy(&path, rotated).unwrap();
                file.set_len(0).unwrap();
            } else {
                #[expect(clippy::disallowed_methods, reason = "a rotation need not be durable")]
                fs::rename(&path, rotated).unwrap();
                let renamed = std::mem::replace(&mut file, append_to(&path));
                late = (rotation % 3 == 1).then_some(renamed);
            }
        }
    }
    count
}

fn append_to(path: &Path) -> File {
    File::options().create(true).append(true).open(path).unwrap()
}

fn line(number: u64) -> String {
    format!("line {number} ends here\n")
}

fn number(line: &str) -> Option<u64> {
    line.strip_prefix("line ")?.strip_suffix(" ends here")?.parse().ok()
}
