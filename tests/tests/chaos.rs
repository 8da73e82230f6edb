//! A short chaos run with real processes. Use `holdfast-chaos` for longer runs.

use std::process::Command;

#[test]
#[ignore = "long: scripts/soak runs it"]
fn cluster_keeps_its_promises_while_processes_disks_clocks_and_links_fail() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_holdfast-chaos"));
    let output = chaos
        .args(["--seed", "1", "--seconds", "10"])
        .output()
        .expect("holdfast-chaos can be started");
    let told = String::from_utf8_lossy(&output.stdout);
    eprintln!("{told}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());
    assert!(told.contains("nothing lost") || told.contains("skipped"));
}
