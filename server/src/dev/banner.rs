//! The getting-started text that `holdfast dev` prints.

use std::env;
use std::io::Write;
use std::path::{Path, PathBuf};

use ctl::shell;

use super::cluster_dir::ClusterDir;
use super::nodes::Nodes;
use super::plan::{Api, Plan};

/// Returns the getting-started text: example commands, the URLs of the console and the metrics, the
/// location of the data and logs, and the nodes' PIDs.
pub(super) fn text(plan: &Plan, cluster_dir: &ClusterDir, nodes: &Nodes) -> String {
    let holdfast = shell::word(program());
    let endpoints = plan.client_addresses().join(",");
    let admin = plan.admin_address(1);
    let others = plan.ids().skip(1).map(|id| format!(" http://{}/", plan.admin_address(id)));
    let others = match others.collect::<Vec<_>>().concat() {
        urls if urls.is_empty() => urls,
        urls => format!("Consoles of the other nodes:{urls}\n"),
    };
    let addresses = |api| {
        let addresses: Vec<String> =
            plan.ids().filter_map(|id| plan.api_address(api, id)).collect();
        (!addresses.is_empty()).then(|| addresses.join(","))
    };
    let etcdctl = addresses(Api::Etcd).map_or_else(String::new, |endpoints| {
        format!("\nOr with any etcd client:\n  etcdctl --endpoints {endpoints} get greeting\n")
    });
    let zookeeper_cli = addresses(Api::ZooKeeper).map_or_else(String::new, |servers| {
        format!("\nOr with any ZooKeeper client:\n  zkCli.sh -server {servers} ls /\n")
    });
    let kcat = addresses(Api::Kafka).map_or_else(String::new, |brokers| {
        format!(
            "\nOr with any Kafka client:\n  echo hello | kcat -b {brokers} -P -t greetings\n  \
             kcat -b {brokers} -C -t greetings -e\n"
        )
    });
    let fate = if cluster_dir.is_temporary() {
        "removed on exit; use --dir to keep them"
    } else {
        "kept on exit"
    };
    format!(
        "
Try it in another terminal:
  export HOLDFAST_ENDPOINTS={endpoints}
  {holdfast} put greeting hello
  {holdfast} get greeting
  {holdfast} range gr
  {holdfast} lock job -- sh -c 'echo fencing token $HOLDFAST_FENCE'
  {holdfast} status
{etcdctl}{zookeeper_cli}{kcat}
Web console: http://{admin}/
{others}Prometheus metrics: http://{admin}/metrics

Data and logs: {} ({fate}). Ctrl-C stops the cluster.
To test failover, kill a node: {}.
",
        cluster_dir.path().display(),
        nodes.processes()
    )
}

/// Prints a diagnostic message to stderr.
pub(super) fn notice(text: &str) {
    // A failed write to stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "{text}").ok();
}

/// Returns the program name to use in the printed example commands. This is the executable's file
/// name if it is on `PATH`, and its path otherwise.
fn program() -> String {
    let Ok(path) = env::current_exe() else { return "holdfast".to_owned() };
    let found_by_name = env::var_os("PATH").is_some_and(|dirs| finds(&dirs, &path));
    if found_by_name {
        return path.file_name().unwrap_or(path.as_os_str()).display().to_string();
    }
    let here = env::current_dir().unwrap_or_default();
    path.strip_prefix(&here).unwrap_or(&path).display().to_string()
}

fn finds(dirs: &std::ffi::OsStr, path: &Path) -> bool {
    let dir: Option<PathBuf> = path.parent().map(Path::to_owned);
    env::split_paths(dirs).any(|candidate| Some(candidate) == dir)
}
