//! Tests of `holdfast lock` against a single-node cluster.

use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::{Duration, Instant};

use kit::wait;
use rustix::process::{Pid, Signal, kill_process};

use self::terminal::{CTRL_C, CTRL_Z, Terminal};
use crate::support::{BINARY, Node, Process, run, run_with_input};

mod terminal;

/// The TTL in tests that wait for a session to expire. It is long enough that a live session does
/// not expire on a busy machine.
pub(crate) const SHORT_TTL: &str = "4s";
pub(crate) const BEYOND_TTL: &str = "5s";

/// A command that prints `runs` and its fencing token, and then sleeps until it is stopped.
const LONG_RUNNING: [&str; 3] = ["sh", "-c", "echo runs $HOLDFAST_FENCE; exec sleep 600"];

fn start_lock(node: &Node, flags: &[&str], command: &[&str]) -> Process {
    let mut lock = node.client(&["lock", "job"]);
    // Keep the process out of the foreground of any terminal that the tests run in.
    Process::piped(lock.process_group(0).args(flags).arg("--").args(command))
}

/// Starts `lock`, and waits until its command has printed `runs`.
fn hold(node: &Node, flags: &[&str], command: &[&str]) -> Process {
    let mut holder = start_lock(node, flags, command);
    holder.read_until(|line| line.starts_with("runs"));
    holder
}

fn wait_for_waiter(node: &Node) {
    let count =
        || node.run(&["locks", "waiters", "job", "-o", "json"]).json()["waiter_count"].take();
    wait::until("a session waits for the lock", || count() == 1);
}

fn token(line: &str) -> u64 {
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

fn supervisor_of(holder: &Process) -> Pid {
    let id = holder.0.id();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    let keeper = children.split_whitespace().find(|child| {
        std::fs::read_to_string(format!("/proc/{child}/comm")).unwrap() == "session-keeper\n"
    });
    Pid::from_raw(keeper.expect("a supervisor process").parse().unwrap()).unwrap()
}

#[test]
fn command_sees_token_and_name_and_its_code_is_the_exit_code() {
    let node = Node::start();
    let show = "echo $HOLDFAST_LOCK $HOLDFAST_FENCE; exit 7";
    let first = node.run(&["lock", "job", "--", "sh", "-c", show]).expect(7, &[]);
    assert!(first.text().starts_with("job "), "{first:?}");
    let second = node.run(&["lock", "job", "--", "sh", "-c", show]).expect(7, &[]);
    assert!(token(second.text().trim()) > token(first.text().trim()));
}

#[test]
fn lock_set_is_acquired_atomically_and_the_command_sees_all_names() {
    let node = Node::start();
    let _holder = hold(&node, &[], &LONG_RUNNING);
    let rejected = ["lock", "other", "job", "--try", "--", "true"];
    node.run(&rejected).expect(4, &["the lock `other` with `job` is held"]);
    let show = "echo $HOLDFAST_LOCK; echo \"$HOLDFAST_LOCKS\"";
    let both = node.run(&["lock", "other", "third", "--", "sh", "-c", show]).expect(0, &[]);
    assert_eq!(both.text(), "other\nother\nthird\n");
}

#[test]
fn shared_locks_and_semaphores_allow_concurrent_holders() {
    let node = Node::start();
    let alone = || node.run(&["lock", "job", "--try", "--", "true"]);
    let readers = [(); 2].map(|()| hold(&node, &["--shared", "--try"], &LONG_RUNNING));
    alone().expect(4, &[]);
    drop(readers);
    wait::until("the readers have released the lock", || alone().code == Some(0));
    let _builders = [(); 2].map(|()| hold(&node, &["--limit", "2", "--try"], &LONG_RUNNING));
    node.run(&["lock", "job", "--limit", "2", "--try", "--", "true"]).expect(4, &[]);
}

#[test]
fn without_a_command_the_token_is_printed_and_the_lock_held_until_a_signal() {
    let node = Node::start();
    for signal in [Signal::TERM, Signal::INT] {
        let mut holder = node.spawn(&["lock", "job"]);
        let token = holder.read_line();
        let guarded = format!(r#"{{"require": {{"lock": "job", "token": {token}}}}}"#);
        run_with_input(&mut node.client(&["txn"]), guarded.as_bytes()).expect(0, &[]);
        holder.stop(signal).expect(0, &[]);
        node.run(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
    }
}

#[test]
fn without_a_command_a_lost_lock_is_reported() {
    let mut node = Node::start();
    let mut holder = node.spawn(&["lock", "job", "--ttl", SHORT_TTL]);
    holder.read_line();
    node.kill();
    holder.finish().expect(5, &["error: the lock `job` was lost\nhint: "]);
}

/// Regression test: `holdfast lock job | { read token; … }` never exited. After the reading script
/// had died, `holdfast lock` kept renewing the lock forever. If it was still waiting, it went on to
/// acquire the lock.
#[test]
fn without_a_command_the_lock_is_released_when_stdout_is_closed() {
    let node = Node::start();
    let start = || node.spawn(&["lock", "job", "--ttl", "24h"]);
    let mut holder = start();
    holder.read_line();
    let waiter = start();
    wait_for_waiter(&node);
    for (mut process, code, reported) in [
        (waiter, 4, "error: stopped waiting for the lock `job`: the reader closed"),
        (holder, 0, "releasing the lock `job`: the reader closed"),
    ] {
        drop(process.0.stdout.take());
        process.finish().expect(code, &[reported]);
    }
    // Run the example from the help text.
    let script =
        node.shell("$H lock job --try | { read token && echo has $token; }").expect(0, &[]);
    assert!(script.text().starts_with("has "), "{script:?}");
}

/// Regression test: `holdfast lock job job.sh` acquired two locks, without pointing out the
/// missing `--`.
#[test]
fn missing_double_dash_is_pointed_out() {
    let node = Node::start();
    let mut lock = node.spawn(&["lock", "job", "job.sh"]);
    lock.read_line();
    lock.stop(Signal::TERM).expect(0, &["no command was given after `--`"]);
}

/// Regression test: a supervisor process stops the child command if `holdfast lock` dies.
/// `pkill -9 holdfast` also killed the supervisor, and nothing was reported.
#[test]
fn killed_supervisor_is_reported_and_stops_the_command() {
    let node = Node::start();
    let holder = hold(&node, &["--ttl", SHORT_TTL], &LONG_RUNNING);
    kill_process(supervisor_of(&holder), Signal::KILL).unwrap();
    holder.finish().expect(5, &["error: the session keeper process was killed\nhint: "]);
}

/// Regression test: only the supervisor process watched the session's deadline. While that process
/// was paused, the command ran alongside the next lock holder.
#[test]
fn paused_supervisor_does_not_keep_the_command_running() {
    let node = Node::start();
    let holder = hold(&node, &["--ttl", SHORT_TTL], &LONG_RUNNING);
    kill_process(supervisor_of(&holder), Signal::STOP).unwrap();
    let stderr = holder.finish().expect(5, &[]).stderr;
    assert_eq!(stderr.matches("error: the lock `job` was lost").count(), 1, "{stderr}");
}

/// Regression test: the supervisor wrote its warning before it stopped the command. If the command
/// had filled the stderr pipe, that write blocked, and the command kept running without the lock.
#[test]
fn full_stderr_does_not_keep_the_command_running() {
    let mut node = Node::start();
    let noisy = "yes >&2 & echo runs; wait";
    let holder = hold(&node, &["--ttl", SHORT_TTL], &["sh", "-c", noisy]);
    let id = holder.0.id();
    node.kill();
    // The supervisor is the only child once the command has been reaped.
    let children = || std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    wait::until("the command has exited", || children().split_whitespace().count() <= 1);
    holder.finish().expect(5, &[]);
}

/// Starts `lock` with a short TTL, and pauses it so that its supervisor alone acquires the lock.
fn paused_before_the_grant(node: &Node) -> Process {
    let holder = hold(node, &[], &LONG_RUNNING);
    let waiter = start_lock(node, &["--ttl", SHORT_TTL], &["sh", "-c", "echo runs; sleep 0.2"]);
    wait_for_waiter(node);
    waiter.signal(Signal::STOP);
    holder.stop(Signal::TERM);
    waiter
}

/// Regression test: when `lock` was suspended while it waited, and resumed a TTL after the grant,
/// it killed its command and reported the loss of a lock that it still held.
#[test]
fn lock_granted_during_a_pause_is_still_held_afterward() {
    let node = Node::start();
    let waiter = paused_before_the_grant(&node);
    node.run(&["lock", "job", "--wait", BEYOND_TTL, "--", "true"]).expect(4, &[]);
    waiter.stop(Signal::CONT).expect(0, &[]);
}

/// Regression test: when `lock` resumed after a pause in which the lock was granted and lost again,
/// it started the command without the lock.
#[test]
fn command_does_not_start_if_the_lock_was_lost_during_a_pause() {
    let node = Node::start();
    let waiter = paused_before_the_grant(&node);
    node.run(&["lock", "job", "--wait", "1s", "--", "true"]).expect(4, &[]);
    let supervisor = supervisor_of(&waiter);
    kill_process(supervisor, Signal::STOP).unwrap();
    node.run(&["lock", "job", "--wait", "60s", "--", "true"]).expect(0, &[]);
    assert_eq!(waiter.stop(Signal::CONT).expect(5, &[]).text(), "");
}

#[test]
fn unrunnable_command_gives_the_shell_exit_code_and_releases_the_lock() {
    let node = Node::start();
    node.run(&["lock", "job", "--", "/no/such/command"]).expect(127, &["/no/such/command"]);
    node.run(&["lock", "job", "--", "/"]).expect(126, &["cannot run /"]);
    node.run(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
}

#[test]
fn try_and_timed_wait_fail_on_a_held_lock() {
    let node = Node::start();
    let _holder = hold(&node, &[], &LONG_RUNNING);
    for flags in [&["--try"][..], &["--wait", "50ms"]] {
        let command = [&["lock", "job"], flags, &["--", "echo", "ran"]].concat();
        let rejected = node.run(&command).expect(4, &["error: ", "`job` is held"]);
        assert_eq!(rejected.text(), "");
    }
    node.run(&["lock", "another", "--try", "--", "true"]).expect(0, &[]);
}

#[test]
fn signal_is_forwarded_and_the_waiter_gets_the_lock() {
    let node = Node::start();
    let quiet = [Signal::TERM, Signal::INT, Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM];
    for signal in quiet {
        let mut holder = start_lock(&node, &[], &LONG_RUNNING);
        let first = token(&holder.read_until(|line| line.starts_with("runs")));
        let mut waiter =
            start_lock(&node, &["--wait", "60s"], &["sh", "-c", "echo runs $HOLDFAST_FENCE"]);
        holder.signal(signal);
        assert_eq!(holder.wait().code(), Some(128 + signal.as_raw()));
        let second = token(&waiter.read_until(|line| line.starts_with("runs")));
        assert!(second > first);
        assert_eq!(waiter.wait().code(), Some(0));
    }
}

#[test]
fn command_can_exit_gracefully_after_a_signal() {
    let node = Node::start();
    let graceful = "trap 'echo cleaned; exit 9' TERM; echo runs; while :; do sleep 0.02; done";
    let holder = hold(&node, &[], &["sh", "-c", graceful]);
    assert_eq!(holder.stop(Signal::TERM).expect(9, &[]).text(), "cleaned\n");
}

#[test]
fn signal_while_waiting_leaves_the_queue() {
    let node = Node::start();
    let holder = hold(&node, &[], &LONG_RUNNING);
    let waiter = start_lock(&node, &[], &LONG_RUNNING);
    wait_for_waiter(&node);
    waiter.stop(Signal::INT).expect(130, &[]);
    holder.stop(Signal::TERM);
    node.run(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
}

/// A script with descendants that are hard to find: an orphan, and a process in its own process
/// group. All of them keep the FIFO `pipe` open.
const SPAWN_DESCENDANTS: &str =
    "exec 3<>pipe; (sleep 600 &); timeout 600 sleep 600 & echo runs; wait";

/// Creates the FIFO `pipe` in the working directory of a node's clients, and returns its path.
fn pipe(node: &Node) -> String {
    node.shell("mkfifo pipe").expect(0, &[]);
    node.files().path("pipe")
}

/// Blocks until every process that has the pipe open for writing has exited.
fn wait_for_eof(mut file: impl Read) {
    std::io::copy(&mut file, &mut std::io::sink()).unwrap();
}

/// Regression test: when `holdfast lock` was killed, only the shell of its command died. The
/// shell's descendants kept running alongside the next lock holder.
#[test]
fn killing_lock_kills_all_descendants_and_releases_the_lock() {
    let node = Node::start();
    let pipe = pipe(&node);
    let holder = hold(&node, &["--ttl", "24h"], &["sh", "-c", SPAWN_DESCENDANTS]);
    let spread = File::open(pipe).unwrap();
    holder.signal(Signal::KILL);
    wait_for_eof(spread);
    node.run(&["lock", "job", "--wait", "60s", "--", "true"]).expect(0, &[]);
}

/// Regression test: descendants were recognized only by the lock's name and token, so the command
/// of another cluster's holder was killed too.
#[test]
fn killing_lock_spares_the_holder_of_an_equal_lock_in_another_cluster() {
    let (node, other) = (Node::start(), Node::start());
    let holder = hold(&node, &[], &LONG_RUNNING);
    let mut bystander = hold(&other, &[], &["sh", "-c", "echo runs; read line; echo survived"]);
    holder.stop(Signal::KILL);
    bystander.write(b"\n");
    assert_eq!(bystander.finish().expect(0, &[]).text(), "survived\n");
}

/// Regression test: the supervisor process of `holdfast lock` failed to stop the command in a
/// container. This happened when the Unix session leader was outside the container, as after
/// `docker exec`.
#[test]
fn killing_lock_kills_the_command_in_a_pid_namespace() {
    if !kit::require(kit::Capability::UserNamespaces) {
        return;
    }
    let node = Node::start();
    pipe(&node);
    // The shell, and not `holdfast lock`, must be PID 1 in the container, because killing PID 1
    // would kill all other processes.
    let script = r#"mkfifo out
        "$H" lock job --ttl 24h -- sh -c "$SPREAD" >out &
        read runs <out
        exec 3<pipe
        kill -KILL $!
        cat <&3
        exec "$H" lock job --wait 60s -- true"#;
    let mut container = node.program("unshare", &kit::tool::USER_NAMESPACES);
    run(container.args(["sh", "-c", script]).env("SPREAD", SPAWN_DESCENDANTS)).expect(0, &[]);
}

/// Regression test: when `holdfast lock` ran at a terminal and lost its lock, it stopped only the
/// shell of its command. The shell's descendants kept running.
#[test]
fn lost_lock_stops_all_descendants_at_a_terminal() {
    let mut node = Node::start();
    let pipe = pipe(&node);
    let mut terminal = Terminal::start(&node, SPAWN_DESCENDANTS);
    terminal.type_keys(&format!("$H lock job --ttl {SHORT_TTL} -- sh -c \"$JOB\"\n"));
    terminal.until("runs");
    let spread = File::open(pipe).unwrap();
    node.kill();
    wait_for_eof(spread);
    terminal.until("error: the lock `job` was lost");
    terminal.expect_code(5);
}

#[test]
fn command_at_a_terminal_supports_job_control() {
    let node = Node::start();
    // The job blocks in the builtin `read`, because a shell can miss a ctrl-C while it starts
    // another program.
    let job = "echo runs; read line; echo \"has read $line\"; read line";
    let mut terminal = Terminal::start(&node, job);
    terminal.type_keys("$H lock job -- sh -c \"$JOB\"\n");
    terminal.until("runs");
    terminal.type_keys(CTRL_Z);
    terminal.until("Stopped");
    // The lock stays held while the job is suspended.
    terminal.expect("$H lock job --try -- true", 4);
    terminal.type_keys("fg\n");
    terminal.until("$H lock job");
    terminal.type_keys("a line\n");
    terminal.until("has read a line");
    terminal.type_keys(CTRL_C);
    // Wait for the prompt before typing, because the shell discards earlier input after ctrl-C.
    terminal.until("$ ");
    terminal.expect_code(130);
    // Ctrl-C also aborts a shell loop around `holdfast lock`.
    terminal.type_keys(
        "for i in 1 2; do $H lock job -- sh -c 'echo ru\"\"ns $0; read line' $i; done\n",
    );
    terminal.until("runs 1");
    terminal.type_keys(CTRL_C);
    // Wait for the prompt before typing, because the shell discards earlier input after ctrl-C.
    terminal.until("$ ");
    terminal.expect_code(130);
    terminal.expect("$H lock job --try -- true", 0);
}

/// In `holdfast lock … | less`, the pager reads keys from the terminal, so `lock` must not take the
/// terminal away from the pager.
#[test]
fn command_in_a_pipeline_leaves_the_terminal_to_its_neighbour_until_it_reads_from_it() {
    let node = Node::start();
    let job = "echo runs >&2; read line < /dev/tty; echo \"first $line\"";
    let mut terminal = Terminal::start(&node, job);
    // The empty quotes in `a""sks` keep the word `asks` out of the typed line. Otherwise the test
    // would match the terminal's echo instead of the output.
    let neighbour = "read line; echo a\"\"sks; read key < /dev/tty; echo \"$line then $key\"";
    terminal.type_keys(&format!("$H lock job -- sh -c \"$JOB\" | sh -c '{neighbour}'\n"));
    terminal.until("runs");
    terminal.type_keys("one\n");
    terminal.until("asks");
    terminal.type_keys("two\n");
    terminal.until("first one then two");
}

/// Regression test: SIGHUP killed a command that had been started under `nohup`.
#[test]
fn signals_that_were_ignored_at_the_start_stay_ignored() {
    let node = Node::start();
    let patient = "kill -HUP $$; echo runs; read line; echo \"has read $line\"";
    let lock = [BINARY, "lock", "job", "--", "sh", "-c", patient];
    let mut holder = Process::piped(&mut node.program("nohup", &lock));
    holder.read_until(|line| line == "runs");
    holder.signal(Signal::HUP);
    holder.write(b"a line\n");
    holder.read_until(|line| line == "has read a line");
    assert_eq!(holder.wait().code(), Some(0));
}

/// Regression test: a lock holder that lost its connection noticed only after its session had
/// expired. Its command then ran alongside the next holder for 5 s.
#[test]
#[ignore = "long: scripts/soak runs it"]
#[expect(clippy::disallowed_methods, reason = "sessions expire in real time")]
fn command_is_signaled_and_killed_before_the_session_expires() {
    let mut node = Node::start();
    let stubborn = "trap 'echo told' TERM; echo runs; while :; do sleep 0.02; done";
    let mut holder = hold(&node, &["--ttl", "6s"], &["sh", "-c", stubborn]);
    node.kill();
    let begun = Instant::now();
    holder.read_until(|line| line == "told");
    wait_for_eof(holder.0.stdout.take().unwrap());
    // Allow some slack beyond the 6 s TTL for a busy machine.
    assert!(begun.elapsed() < Duration::from_secs(8), "{:?}", begun.elapsed());
    let parts = ["warning: the lock `job` is lost", "error: the lock `job` was lost", "hint: "];
    holder.finish().expect(5, &parts);
}

/// Regression test: a process that waited for a lock gave up once the cluster had been down for one
/// session TTL.
#[test]
fn waiter_rejoins_the_queue_after_an_outage() {
    let mut node = Node::start();
    let _holder = hold(&node, &["--ttl", SHORT_TTL], &LONG_RUNNING);
    let mut waiter = start_lock(&node, &["--ttl", SHORT_TTL], &["echo", "ran"]);
    wait_for_waiter(&node);
    node.kill();
    waiter.wait_for_stderr("rejoining the queue");
    node.start_again();
    waiter.read_until(|line| line == "ran");
    assert_eq!(waiter.wait().code(), Some(0));
}

/// Regression test: if an upgrade replaced the binary while `lock` waited, it failed with "cannot
/// start the command".
#[test]
fn command_runs_although_the_binary_was_replaced_meanwhile() {
    let node = Node::start();
    let holder = hold(&node, &[], &LONG_RUNNING);
    let binary = Path::new(BINARY);
    let installed = tempfile::tempdir_in(binary.parent().unwrap()).unwrap();
    let path = installed.path().join("holdfast");
    std::fs::hard_link(binary, &path).unwrap();
    let lock = ["lock", "job", "--", "echo", "ran"];
    let waiter = Process::piped(&mut node.program(path.to_str().unwrap(), &lock));
    wait_for_waiter(&node);
    std::fs::remove_file(path).unwrap();
    holder.signal(Signal::TERM);
    assert_eq!(waiter.finish().expect(0, &[]).text(), "ran\n");
}
