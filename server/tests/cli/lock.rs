//! Tests of `holdfast lock` against a single-node cluster.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use self::terminal::{CTRL_C, CTRL_Z, Terminal};
use crate::support::{Node, Process, run_with_input};

mod terminal;

/// A command that prints `runs` and its fencing token, and then sleeps until it is stopped.
const LONG_RUNNING: [&str; 3] = ["sh", "-c", "echo runs $HOLDFAST_FENCE; exec sleep 600"];

fn hold(node: &Node, flags: &[&str], command: &[&str]) -> Process {
    let mut lock = node.client(&["lock", "job"]);
    // Keep the process out of the foreground of any terminal that the tests run in.
    lock.process_group(0).args(flags).arg("--").args(command);
    Process::spawn(lock.stdout(Stdio::piped()).stderr(Stdio::piped()))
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
    let mut holder = hold(&node, &[], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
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
    let mut readers = [(); 2].map(|()| hold(&node, &["--shared", "--try"], &LONG_RUNNING));
    for reader in &mut readers {
        reader.read_until(|line| line.starts_with("runs"));
    }
    alone().expect(4, &[]);
    drop(readers);
    while alone().code != Some(0) {}
    let mut builders = [(); 2].map(|()| hold(&node, &["--limit", "2", "--try"], &LONG_RUNNING));
    for builder in &mut builders {
        builder.read_until(|line| line.starts_with("runs"));
    }
    node.run(&["lock", "job", "--limit", "2", "--try", "--", "true"]).expect(4, &[]);
}

#[test]
fn without_a_command_the_token_is_printed_and_the_lock_held_until_a_signal() {
    let node = Node::start();
    for signal in [Signal::TERM, Signal::INT] {
        let mut holder = Process::spawn(node.client(&["lock", "job"]).stdout(Stdio::piped()));
        let token = holder.read_until(|_| true);
        let guarded = format!(r#"{{"require": {{"lock": "job", "token": {token}}}}}"#);
        run_with_input(&mut node.client(&["txn"]), guarded.as_bytes()).expect(0, &[]);
        holder.signal(signal);
        assert_eq!(holder.wait().code(), Some(0));
        node.run(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
    }
}

#[test]
fn without_a_command_a_lost_lock_is_reported() {
    let node = Node::start();
    let mut lock = node.client(&["lock", "job", "--ttl", "1s"]);
    let mut holder = Process::spawn(lock.stdout(Stdio::piped()).stderr(Stdio::piped()));
    holder.read_until(|_| true);
    node.process.signal(Signal::KILL);
    assert_eq!(holder.wait().code(), Some(5));
    let stderr = holder.read_stderr();
    assert!(stderr.contains("error: the lock `job` was lost\nhint: "), "{stderr}");
}

/// Regression test: `holdfast lock job | { read token; … }` never exited. After the reading script
/// had died, `holdfast lock` kept renewing the lock forever. If it was still waiting, it went on to
/// acquire the lock.
#[test]
fn without_a_command_the_lock_is_released_when_stdout_is_closed() {
    let node = Node::start();
    let start = || {
        let mut lock = node.client(&["lock", "job", "--ttl", "24h"]);
        Process::spawn(lock.stdout(Stdio::piped()).stderr(Stdio::piped()))
    };
    let mut holder = start();
    holder.read_until(|_| true);
    let waiter = start();
    while node.run(&["status", "-o", "json"]).json()[0]["sessions"] != 2 {}
    for (mut process, code, reported) in [
        (waiter, 4, "error: stopped waiting for the lock `job`: the reader closed"),
        (holder, 0, "releasing the lock `job`: the reader closed"),
    ] {
        drop(process.0.stdout.take());
        assert_eq!(process.wait().code(), Some(code));
        let stderr = process.read_stderr();
        assert!(stderr.contains(reported), "{stderr}");
    }
    // Run the example from the help text.
    let mut script = Command::new("sh");
    script.args(["-c", "$H lock job --try | { read token && echo has $token; }"]);
    script.env("H", env!("CARGO_BIN_EXE_holdfast")).env("HOLDFAST_ENDPOINTS", &node.endpoint);
    let script = run_with_input(&mut script, b"").expect(0, &[]);
    assert!(script.text().starts_with("has "), "{script:?}");
}

/// Regression test: `holdfast lock job job.sh` acquired two locks, without pointing out the
/// missing `--`.
#[test]
fn missing_double_dash_is_pointed_out() {
    let node = Node::start();
    let mut lock = node.client(&["lock", "job", "job.sh"]);
    let mut lock = Process::spawn(lock.stdout(Stdio::piped()).stderr(Stdio::piped()));
    lock.read_until(|_| true);
    lock.signal(Signal::TERM);
    assert_eq!(lock.wait().code(), Some(0));
    let stderr = lock.read_stderr();
    assert!(stderr.contains("no command was given after `--`"), "{stderr}");
}

/// Regression test: a supervisor process stops the child command if `holdfast lock` dies.
/// `pkill -9 holdfast` also killed the supervisor, and nothing was reported.
#[test]
fn killed_supervisor_is_reported_and_stops_the_command() {
    let node = Node::start();
    let mut holder = hold(&node, &["--ttl", "1s"], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    kill_process(supervisor_of(&holder), Signal::KILL).unwrap();
    wait_for_eof(holder.0.stdout.take().unwrap());
    assert_eq!(holder.wait().code(), Some(5));
    let stderr = holder.read_stderr();
    assert!(stderr.contains("error: the session keeper process was killed\nhint: "), "{stderr}");
}

/// Regression test: only the supervisor process watched the session's deadline. While that process
/// was paused, the command ran alongside the next lock holder.
#[test]
fn paused_supervisor_does_not_keep_the_command_running() {
    let node = Node::start();
    let mut holder = hold(&node, &["--ttl", "2s"], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    kill_process(supervisor_of(&holder), Signal::STOP).unwrap();
    wait_for_eof(holder.0.stdout.take().unwrap());
    assert_eq!(holder.wait().code(), Some(5));
    let stderr = holder.read_stderr();
    assert_eq!(stderr.matches("error: the lock `job` was lost").count(), 1, "{stderr}");
}

/// Regression test: the supervisor wrote its warning before it stopped the command. If the command
/// had filled the stderr pipe, that write blocked, and the command kept running without the lock.
#[test]
fn full_stderr_does_not_keep_the_command_running() {
    let node = Node::start();
    let noisy = "yes >&2 & echo runs; wait";
    let mut holder = hold(&node, &["--ttl", "2s"], &["sh", "-c", noisy]);
    holder.read_until(|line| line == "runs");
    let id = holder.0.id();
    node.process.signal(Signal::KILL);
    // The supervisor is the only child once the command has been reaped.
    let children = || std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    while children().split_whitespace().count() > 1 {
        std::thread::yield_now();
    }
    wait_for_eof(holder.0.stderr.take().unwrap());
    assert_eq!(holder.wait().code(), Some(5));
}

/// Starts `lock` with a TTL of `ttl`, and pauses it so that its supervisor alone acquires the lock.
fn paused_before_the_grant(node: &Node, ttl: &str) -> Process {
    let mut holder = hold(node, &[], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    let waiter = hold(node, &["--ttl", ttl], &["sh", "-c", "echo runs; sleep 0.2"]);
    while node.run(&["locks", "waiters", "job", "-o", "json"]).json()["waiter_count"] != 1 {}
    waiter.signal(Signal::STOP);
    holder.signal(Signal::TERM);
    holder.wait();
    waiter
}

/// Regression test: when `lock` was suspended while it waited, and resumed a TTL after the grant,
/// it killed its command and reported the loss of a lock that it still held.
#[test]
fn lock_granted_during_a_pause_is_still_held_afterward() {
    let node = Node::start();
    let mut waiter = paused_before_the_grant(&node, "3s");
    node.run(&["lock", "job", "--wait", "4s", "--", "true"]).expect(4, &[]);
    waiter.signal(Signal::CONT);
    assert_eq!(waiter.wait().code(), Some(0), "{}", waiter.read_stderr());
}

/// Regression test: when `lock` resumed after a pause in which the lock was granted and lost again,
/// it started the command without the lock.
#[test]
fn command_does_not_start_if_the_lock_was_lost_during_a_pause() {
    let node = Node::start();
    let mut waiter = paused_before_the_grant(&node, "3s");
    node.run(&["lock", "job", "--wait", "1s", "--", "true"]).expect(4, &[]);
    let supervisor = supervisor_of(&waiter);
    kill_process(supervisor, Signal::STOP).unwrap();
    node.run(&["lock", "job", "--wait", "60s", "--", "true"]).expect(0, &[]);
    waiter.signal(Signal::CONT);
    let mut output = String::new();
    waiter.0.stdout.take().unwrap().read_to_string(&mut output).unwrap();
    assert_eq!((waiter.wait().code(), output.as_str()), (Some(5), ""));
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
    let mut holder = hold(&node, &[], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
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
        let mut holder = hold(&node, &[], &LONG_RUNNING);
        let first = token(&holder.read_until(|line| line.starts_with("runs")));
        let mut waiter =
            hold(&node, &["--wait", "60s"], &["sh", "-c", "echo runs $HOLDFAST_FENCE"]);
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
    let mut holder = hold(&node, &[], &["sh", "-c", graceful]);
    holder.read_until(|line| line == "runs");
    holder.signal(Signal::TERM);
    holder.read_until(|line| line == "cleaned");
    assert_eq!(holder.wait().code(), Some(9));
}

#[test]
fn signal_while_waiting_leaves_the_queue() {
    let node = Node::start();
    let mut holder = hold(&node, &[], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    let mut waiter = hold(&node, &[], &LONG_RUNNING);
    // Poll until the waiting process has opened its session. It is then in the lock's queue, or
    // about to join it.
    while node.run(&["status", "-o", "json"]).json()[0]["sessions"] != 2 {}
    waiter.signal(Signal::INT);
    assert_eq!(waiter.wait().code(), Some(130));
    holder.signal(Signal::TERM);
    holder.wait();
    node.run(&["lock", "job", "--try", "--", "true"]).expect(0, &[]);
}

/// A script with descendants that are hard to find: an orphan, and a process in its own process
/// group. All of them keep the FIFO at `$PIPE` open.
const SPAWN_DESCENDANTS: &str =
    "exec 3<>$PIPE; (sleep 600 &); timeout 600 sleep 600 & echo runs; wait";

/// Creates a FIFO in `dir` and returns its path.
fn pipe(dir: &Path) -> String {
    let path = dir.join("pipe").to_str().unwrap().to_owned();
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    path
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
    let pipe = pipe(node.directory());
    let mut lock =
        node.client(&["lock", "job", "--ttl", "24h", "--", "sh", "-c", SPAWN_DESCENDANTS]);
    let mut holder = Process::spawn(lock.env("PIPE", &pipe).stdout(Stdio::piped()));
    holder.read_until(|line| line == "runs");
    let spread = File::open(pipe).unwrap();
    holder.signal(Signal::KILL);
    wait_for_eof(spread);
    node.run(&["lock", "job", "--wait", "60s", "--", "true"]).expect(0, &[]);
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
    let pipe = pipe(node.directory());
    let works_in_container = |script: &str| {
        let mut container = Command::new("unshare");
        container.args(kit::tool::USER_NAMESPACES);
        container.args(["sh", "-c", script]).stdin(Stdio::null());
        container
            .env("HOLDFAST_ENDPOINTS", &node.endpoint)
            .env("H", env!("CARGO_BIN_EXE_holdfast"));
        container.env("SPREAD", SPAWN_DESCENDANTS).env("PIPE", &pipe).status().unwrap().success()
    };
    // The shell, and not `holdfast lock`, must be PID 1 in the container, because killing PID 1
    // would kill all other processes.
    assert!(works_in_container(
        r#"mkfifo "$PIPE.out"
        "$H" lock job --ttl 24h -- sh -c "$SPREAD" >"$PIPE.out" &
        read runs <"$PIPE.out"
        exec 3<"$PIPE"
        kill -KILL $!
        cat <&3
        exec "$H" lock job --wait 60s -- true"#
    ));
}

/// Regression test: when `holdfast lock` ran at a terminal and lost its lock, it stopped only the
/// shell of its command. The shell's descendants kept running.
#[test]
fn lost_lock_stops_all_descendants_at_a_terminal() {
    let node = Node::start();
    let pipe = pipe(node.directory());
    let mut terminal = Terminal::start(&node, SPAWN_DESCENDANTS);
    terminal.type_keys(&format!("PIPE={pipe} $H lock job --ttl 1s -- sh -c \"$JOB\"\n"));
    terminal.until("runs");
    let spread = File::open(pipe).unwrap();
    node.process.signal(Signal::KILL);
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
    let lock = node.client(&["lock", "job", "--", "sh", "-c", patient]);
    let mut nohup = Command::new("nohup");
    nohup.arg(lock.get_program()).args(lock.get_args()).env("HOLDFAST_ENDPOINTS", &node.endpoint);
    nohup.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut holder = Process::spawn(&mut nohup);
    holder.read_until(|line| line == "runs");
    holder.signal(Signal::HUP);
    holder.0.stdin.take().unwrap().write_all(b"a line\n").unwrap();
    holder.read_until(|line| line == "has read a line");
    assert_eq!(holder.wait().code(), Some(0));
}

/// Regression test: a lock holder that lost its connection noticed only after its session had
/// expired. Its command then ran alongside the next holder for 5 s.
#[test]
#[ignore = "long: scripts/soak runs it"]
#[expect(clippy::disallowed_methods, reason = "sessions expire in real time")]
fn command_is_signaled_and_killed_before_the_session_expires() {
    let node = Node::start();
    let stubborn = "trap 'echo told' TERM; echo runs; while :; do sleep 0.02; done";
    let mut holder = hold(&node, &["--ttl", "6s"], &["sh", "-c", stubborn]);
    holder.read_until(|line| line == "runs");
    node.process.signal(Signal::KILL);
    let begun = Instant::now();
    holder.read_until(|line| line == "told");
    wait_for_eof(holder.0.stdout.take().unwrap());
    // Allow some slack beyond the 6 s TTL for a busy machine.
    assert!(begun.elapsed() < Duration::from_secs(8), "{:?}", begun.elapsed());
    assert_eq!(holder.wait().code(), Some(5));
    let stderr = holder.read_stderr();
    for part in ["warning: the lock `job` is lost", "error: the lock `job` was lost", "hint: "] {
        assert!(stderr.contains(part), "{stderr}");
    }
}

/// Regression test: a process that waited for a lock gave up once the cluster had been down for one
/// session TTL.
#[test]
fn waiter_rejoins_the_queue_after_an_outage() {
    let mut node = Node::start();
    let mut holder = hold(&node, &["--ttl", "1s"], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    let mut waiter = hold(&node, &["--ttl", "1s"], &["echo", "ran"]);
    while node.run(&["status", "-o", "json"]).json()[0]["sessions"] != 2 {}
    node.process.signal(Signal::KILL);
    node.process.wait();
    let mut lines = BufReader::new(waiter.0.stderr.take().unwrap()).lines();
    lines.find(|line| line.as_ref().unwrap().contains("rejoining the queue")).unwrap().unwrap();
    node.start_again();
    waiter.read_until(|line| line == "ran");
    assert_eq!(waiter.wait().code(), Some(0));
}

/// Regression test: if an upgrade replaced the binary while `lock` waited, it failed with "cannot
/// start the command".
#[test]
fn command_runs_although_the_binary_was_replaced_meanwhile() {
    let node = Node::start();
    let mut holder = hold(&node, &[], &LONG_RUNNING);
    holder.read_until(|line| line.starts_with("runs"));
    let binary = Path::new(env!("CARGO_BIN_EXE_holdfast"));
    let installed = tempfile::tempdir_in(binary.parent().unwrap()).unwrap();
    let path = installed.path().join("holdfast");
    std::fs::hard_link(binary, &path).unwrap();
    let mut waiter = Command::new(&path);
    waiter.args(["lock", "job", "--", "echo", "ran"]).env("HOLDFAST_ENDPOINTS", &node.endpoint);
    let mut waiter = Process::spawn(waiter.stdout(Stdio::piped()));
    while node.run(&["status", "-o", "json"]).json()[0]["sessions"] != 2 {}
    std::fs::remove_file(path).unwrap();
    holder.signal(Signal::TERM);
    waiter.read_until(|line| line == "ran");
    assert_eq!(waiter.wait().code(), Some(0));
}
