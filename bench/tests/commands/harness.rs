//! Tests of the commands that start servers: cleanup, error reporting, and complete runs with real
//! servers.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use kit::disk::FileSystem;
use kit::{Capability, require};
use serde_json::Value;
use tempfile::TempDir;

const BENCH: &str = env!("CARGO_BIN_EXE_holdfast-bench");

/// A temporary working directory, with a `disk` subdirectory for the servers' data.
struct Workdir(TempDir);

impl Workdir {
    fn new() -> Workdir {
        let workdir = Workdir(kit::scratch::dir());
        fs::create_dir(workdir.path("disk")).expect("the directory is writable");
        workdir
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates an executable script. A child shell writes the file, to avoid `ETXTBSY` when the
    /// script runs. If this process wrote the file, a fork in another test could inherit the open
    /// descriptor.
    fn script(&self, name: &str, body: &str) {
        let write = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#;
        let status = Command::new("sh").args(["-c", write]).arg(self.path(name)).arg(body).status();
        assert!(status.expect("there is a shell").success());
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(BENCH);
        command.args(words.split_whitespace()).args(["--dir", "disk"]).current_dir(&self.0);
        command
    }

    /// Runs a command that should fail. Returns its exit code and stderr.
    fn failure(&self, words: &str) -> (Option<i32>, String) {
        let output = self.command(words).output().expect("the load generator starts");
        self.assert_cleaned_up();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Runs a short benchmark with real nodes and returns its JSON report.
    fn report(&self, words: &str) -> Value {
        let node = kit::server_binary();
        let mut command =
            self.command(&format!("{words} --json --keys 20 --seconds 0.5 --warmup 0 --settle 0"));
        let output =
            command.arg("--holdfast").arg(node).output().expect("the load generator starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.assert_cleaned_up();
        serde_json::from_slice(&output.stdout).expect("the output is one line of JSON")
    }

    /// Starts a load generator that runs the shell code `serve` in place of a real server. Returns
    /// the load generator's process and a reader for the FIFO `pipe`. The shell code can write to
    /// that FIFO.
    fn start_with_pipe(&self, serve: &str) -> (Child, BufReader<File>) {
        self.script("server", &format!("[ $1 = serve ] || exit 0; {serve}"));
        let path = self.path("pipe");
        assert!(Command::new("mkfifo").arg(&path).status().expect("mkfifo is installed").success());
        // Opening a FIFO for reading and writing does not block. The load generator holds this
        // descriptor, so the reader sees EOF when the load generator exits, even if no server
        // writes.
        let held = File::options().read(true).write(true).open(&path).expect("the FIFO exists");
        let pipe = BufReader::new(File::open(&path).expect("the FIFO exists"));
        let mut command = self.command("compare --no-rivals --nodes 1 --holdfast ./server");
        (
            command.stdout(held).stderr(Stdio::piped()).spawn().expect("the load generator starts"),
            pipe,
        )
    }

    fn assert_cleaned_up(&self) {
        assert_eq!(fs::read_dir(self.path("disk")).expect("the directory exists").count(), 0);
    }
}

fn assert_all_worked(rows: &Value, count: usize) {
    let rows = rows.as_array().expect("the rows are an array");
    assert_eq!(rows.len(), count);
    for row in rows {
        assert!(row["ops_per_s"].as_f64() > Some(0.0), "{row}");
    }
}

#[test]
fn server_exit_is_reported_with_its_last_output() {
    let workdir = Workdir::new();
    workdir.script("server", "[ $1 = serve ] || exit 0; echo no room; exit 3");
    let (code, stderr) = workdir.failure("compare --no-rivals --holdfast ./server");
    assert_eq!(code, Some(1));
    assert!(stderr.ends_with("./server: exited, exit status: 3\n    no room\n"), "{stderr}");
}

#[test]
fn invalid_options_are_rejected_before_servers_start() {
    for (words, why) in [
        ("compare --yardstick ./missing", "program not found"),
        ("compare --etcd-client sh --work lock:1x1", "get:CxP and append:CxP, not lock:1x1"),
        ("compare --library --work put:1x1@5", "get:CxP and append:CxP, not put:1x1@5"),
        ("compare --svg missing/a.svg", "an existing directory"),
        ("clients --tasks 10 --batch 3", "not a multiple of --batch 3"),
        ("cost --seconds 0", "--seconds 0"),
        ("cost --threads 2", "--threads 2"),
        ("degraded --systems etcd --etcd ./missing", "cannot find `./missing`"),
        ("degraded --conditions latency --trial latency-holdfast-round1 --trial-dir .", "internal"),
        ("replay --quiet get:1x1", "must be workloads of puts"),
        ("scale --settle NaN", "--settle NaN"),
        ("strain --cases idle", "there is no case `idle`"),
        ("strain --cases long-acl --apis etcd", "none of --apis can express"),
        ("tail --work d:1x1", "adds keys"),
    ] {
        let (code, stderr) = Workdir::new().failure(words);
        assert_eq!(code, Some(2), "{words}");
        assert!(stderr.contains(why), "{words}: {stderr}");
    }
}

#[test]
fn strain_cases_run_through_every_api_beside_quiet_clients() {
    let workdir = Workdir::new();
    let cases = "--cases pooled-responses,session-close --nodes 1 --shrink 80";
    let mut command = workdir.command(&format!("strain {cases} --rounds 1 --seconds 0.1 --json"));
    // The exit code depends on latencies, which a test does not judge.
    let output = command.arg("--holdfast").arg(kit::server_binary()).output().unwrap();
    workdir.assert_cleaned_up();
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 4 + 3);
    for row in rows {
        assert!(row["served"].as_u64() > Some(0) && row["refused"] == 0, "{row}");
    }
}

#[test]
fn killed_generator_leaves_no_processes_or_files() {
    let workdir = Workdir::new();
    let (mut generator, mut pipe) =
        workdir.start_with_pipe("(echo up; sleep 60; echo survived) >pipe & wait");
    let mut output = String::new();
    pipe.read_line(&mut output).unwrap();
    generator.kill().unwrap();
    pipe.read_to_string(&mut output).unwrap();
    assert_eq!(output, "up\n");
    // Wait for the cleanup. The helper shells that remove the load generator's files keep its
    // stderr open until they exit.
    generator.wait_with_output().unwrap();
    workdir.assert_cleaned_up();
}

#[test]
fn early_generator_exit_closes_the_pipe() {
    let workdir = Workdir::new();
    let (generator, mut pipe) = workdir.start_with_pipe("exit 3");
    assert_eq!(pipe.read_line(&mut String::new()).unwrap(), 0);
    assert_eq!(generator.wait_with_output().unwrap().status.code(), Some(1));
}

#[test]
#[ignore = "needs etcd, ZooKeeper and Redis: scripts/soak runs it"]
fn installed_rivals_run_every_supported_workload() {
    let report = Workdir::new().report("compare --rounds 1 --work mixed:2x4,lock:2x4,e:2x2@200");
    let names = report["names"].as_array().unwrap();
    let zookeeper = "/usr/share/zookeeper/bin/zkServer.sh";
    for (name, program) in [("etcd", "etcd"), ("zookeeper", zookeeper), ("redis", "redis-server")] {
        if require(Capability::Program(program)) {
            let has_run = names.iter().filter_map(Value::as_str).any(|it| it.starts_with(name));
            assert!(has_run, "{name} did not run: {report}");
        }
    }
    let with_ranges = 1 + usize::from(names.contains(&"etcd".into()));
    assert_all_worked(&report["rows"], 2 * names.len() + with_ranges);
    assert!(report["rows"].as_array().unwrap().iter().all(|row| row["errors"] == 0), "{report}");
}

#[test]
fn client_library_is_measured_in_every_part() {
    let report = Workdir::new()
        .report("clients --rounds 1 --tasks 8 --batch 4 --overload-seconds 0 --lock-seconds 0.2");
    let cases = if require(Capability::Program("redis-server")) { 5 } else { 4 };
    let speed = report["speed"].as_array().unwrap().iter();
    assert_all_worked(&speed.map(|row| row["rounds"][0].clone()).collect(), 2 * cases);
    assert_all_worked(&report["overload"], 1);
    // A link of 100 Mbit/s carries fewer than 1,250 values of 10 kB per second, except in a burst.
    assert!(report["overload"][0]["ops_per_s"].as_f64() < Some(1400.0), "{report}");
    assert_eq!(report["locks"][0]["lost"], 0);
}

#[test]
fn transactions_and_watches_run_through_both_apis() {
    let report = Workdir::new().report(
        "compare --rounds 1 --nodes 1 --no-rivals --api etcd,native --work txn:2x4,watch:3 \
         --watch-changes 50",
    );
    assert_eq!(report["names"], serde_json::json!(["holdfast-etcd", "holdfast"]));
    assert_all_worked(&report["rows"], 4);
    assert!(report["rows"].as_array().unwrap().iter().all(|row| row["errors"] == 0), "{report}");
}

#[test]
fn library_loads_only_the_native_api() {
    let report = Workdir::new().report(
        "compare --rounds 1 --no-rivals --library --api native,etcd --work put:2x3,get:1x1",
    );
    assert_all_worked(&report["rows"], 4);
}

#[test]
fn external_client_loads_the_etcd_port_and_the_baseline_is_native() {
    let workdir = Workdir::new();
    workdir.script("client", r#"echo "$@" >arguments; echo '{"ops_per_s": 50, "errors": 0}'"#);
    let report = workdir.report(&format!(
        "compare --rounds 1 --nodes 1 --no-rivals --api etcd --work get:2x3 \
         --etcd-client ./client --baseline {}",
        kit::server_binary().display()
    ));
    assert_eq!(report["names"], serde_json::json!(["holdfast-etcd", "baseline"]));
    assert_all_worked(&report["rows"], 2);
    assert_eq!(report["rows"][0]["ops_per_s"], 50.0);
    assert!(report["rows"][1]["p50_us"].is_number(), "{report}");
    assert!(report["rows"][1]["server_cpu_us"].is_number(), "{report}");
    let arguments = fs::read_to_string(workdir.path("arguments")).unwrap();
    assert!(arguments.contains(" -op=get -connections=2 -inflight=3 -keys=20 "), "{arguments}");
}

#[test]
fn restart_reports_the_reads_of_a_start_after_slow_puts() {
    let report =
        Workdir::new().report("restart --rounds 1 --stop crash --puts 10 --work put:1x1@50");
    let row = &report["rows"][0];
    assert!(
        row["seconds"][0].is_number() && row["resident_mib_max"][0].as_f64() > Some(0.0),
        "{row}"
    );
    assert_eq!(row["read_mb"][0].is_number(), fs::exists("/proc/self/io").unwrap(), "{row}");
}

#[test]
fn replay_verifies_the_history_and_compares_each_figure_with_a_baseline() {
    let report = Workdir::new()
        .report("replay --rounds 1 --changes 510 --baseline-changes 7 --peak put:1x2");
    assert_eq!(report["value_bytes"], 64);
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.iter().filter(|row| row["ratio"].is_number()).count(), 4, "{report}");
}

#[test]
fn wrapped_node_is_restarted_after_each_way_to_stop() {
    let workdir = Workdir::new();
    workdir.script("wrapper", r#"echo >>starts; exec "$@" --checkpoint-interval-bytes=8MiB"#);
    let report = workdir.report("restart --rounds 1 --value-bytes 4096 --wrapper ./wrapper");
    assert_eq!(report["rows"].as_array().unwrap().len(), 3);
    assert_eq!(fs::read_to_string(workdir.path("starts")).unwrap().lines().count(), 1 + 3);
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn missing_rival_is_reported_and_skipped() {
    let workdir = Workdir::new();
    workdir.script("yardstick", "echo $3: 50 puts/s");
    let report = workdir.report(
        "compare --rounds 1 --work put:1x2 --tls --plain-too --yardstick ./yardstick \
         --rivals redis --redis ./missing",
    );
    assert_all_worked(&report["rows"], 3);
    assert!(report["notes"].to_string().contains("redis is skipped: cannot find `./missing`"));
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn costs_curves_and_tails_are_measured() {
    let workdir = Workdir::new();
    assert_all_worked(&workdir.report("cost --work put:2x2")["cases"], 2);
    let rows = &workdir.report("scale --rounds 1 --axis nodes=1,3 --svg-dir .")["rows"];
    assert_all_worked(rows, 4);
    assert_eq!(rows[0]["rounds"][0]["ops_per_s"], rows[0]["ops_per_s"]);
    assert!(workdir.path("scale-nodes.svg").exists());
    let tails =
        workdir.report("tail --rounds 1 --percent 50 --work put:2x8@400 --value-bytes 4096");
    assert_all_worked(&tails["rows"], 8);
}

/// The latency objectives depend on the machine, so this test checks only the results.
#[test]
fn kubernetes_load_reaches_the_watch_caches_and_matches_the_lists() {
    let (workdir, node) = (Workdir::new(), kit::server_binary());
    let words = "kubernetes --systems holdfast --nodes-simulated 300 --seconds 2 --period 1 --json";
    let output = workdir.command(words).arg("--holdfast").arg(node).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    workdir.assert_cleaned_up();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let run = &report["systems"][0]["runs"][0];
    assert_eq!(run["errors"], serde_json::json!([]));
    assert!(run["events"].as_u64() > Some(0) && run["lists"].as_u64() > Some(0), "{run}");
}

fn can_degrade_disks() -> bool {
    let disk = FileSystem::Ext4WithoutJournal.needs();
    require(Capability::Namespaces) && disk.into_iter().all(require)
}

/// Runs `degraded` on a single node whose disk stalls for 4 s. Returns the exit code and the runs.
fn long_stall(flags: &[&str]) -> (Option<i32>, Vec<Value>) {
    let (workdir, node) = (Workdir::new(), kit::server_binary());
    let words =
        "degraded --conditions long-stall-one-node --systems holdfast --rounds 1 --jobs 2 --json";
    let output = workdir.command(words).args(flags).arg("--holdfast").arg(node).output();
    let output = output.expect("the load generator starts");
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    workdir.assert_cleaned_up();
    let report: Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    (output.status.code(), report["runs"].as_array().expect("the runs are an array").clone())
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn stalled_disk_pauses_every_api_with_both_backends() {
    if !(can_degrade_disks() && require(Capability::IoUring)) {
        return;
    }
    let (_, runs) = long_stall(&[]);
    let apis = runs.iter().flat_map(|run| run["apis"].as_array().unwrap());
    let paused = apis.filter(|api| api["pause_ms"].as_u64() >= Some(3000));
    assert_eq!(paused.count(), 2 * 3, "{runs:?}");
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn exit_status_of_the_command_decides_a_degraded_run() {
    if !can_degrade_disks() {
        return;
    }
    let command = r#"--command=[ "$ETCD_ENDPOINTS" ] && echo ready && cat; exit 3"#;
    let (code, runs) = long_stall(&["--backends=syscall", command]);
    assert_eq!(code, Some(1));
    assert_eq!(runs[0]["missed"], serde_json::json!(["the command exited, exit status: 3"]));
}
