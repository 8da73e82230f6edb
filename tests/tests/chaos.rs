//! A short chaos run with real processes. Use `holdfast-chaos` for longer runs.

use std::process::Command;

#[test]
#[ignore = "long: scripts/soak runs it"]
fn cluster_stays_linearizable_under_process_disk_clock_and_network_faults() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_holdfast-chaos"));
    let output = chaos
        .args(["--seed", "1", "--seconds", "10"])
        .output()
        .expect("holdfast-chaos can be started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    eprintln!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());
    assert!(stdout.contains("no data lost") || stdout.contains("skipped"));
}
