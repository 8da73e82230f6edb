//! `holdfast debug bundle`: writes a diagnostics archive.
//!
//! Each part is built from data that is known to be safe to share, not by redacting a full dump. An
//! invalid configuration is therefore not quoted, and data files are counted but not named.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ctl::connect::{ConnectArgs, block_on};
use ctl::outcome::{Exit, Failure};
use ctl::output::Output;
use ctl::status;
use node::config::{Loaded, NodeConfig};
use serde_json::{Value, json};
use support::clock::Clock;

use super::super::data_key::DataKeyArgs;
use super::super::doctor::{self, finding};
use super::super::{member, wal};
use super::BundleArgs;

/// The directory that the files unpack into.
const DIRECTORY: &str = "holdfast-report";

/// A setting whose name contains one of these words is left out of the archive. The path of
/// the key file is omitted in case the key itself was given by mistake.
const SECRETS: [&str; 4] = ["password", "secret", "token", "data_key"];

/// The archive shows this text if the connection settings are invalid. The real error is withheld,
/// because it may quote a line of `contexts.toml`.
const CANNOT_CONNECT: &str = "the connection settings are invalid; `holdfast status` shows why";

const ABOUT: &str = "\
Diagnostics collected by `holdfast debug bundle`. This archive contains addresses and paths, but no
keys, values, lock names, session labels, passwords or certificates.

settings.toml   this node's configuration, with the source of each setting
doctor.txt      the output of `holdfast doctor`
status.json     the status and metrics of each node
members.json    the cluster membership
data.json       this node's log and checkpoint files, verified only if the node is stopped
";

pub(super) fn run(args: &BundleArgs) -> Result<Exit, Failure> {
    let time_s = Clock::start().wall_ms() / 1000;
    let version = format!("holdfast {}\n", crate::version::version());
    let mut files = vec![("README", ABOUT.to_owned()), ("version.txt", version)];
    files.extend(node(args));
    files.extend(cluster(&args.connect));
    let archive = archive(&files, time_s)
        .map_err(|error| Failure::failed(format!("cannot build the archive: {error}")))?;
    write(&args.file, &archive)?;
    Ok(Exit::Done)
}

type File = (&'static str, String);

/// Packs the files into a tar archive. Once unpacked, they are readable only by their owner.
fn archive(files: &[File], time_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(text.len() as u64);
        header.set_mtime(time_s);
        archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()
}

/// Collects the configuration, the `doctor` report and the data directory summary of the local
/// node.
fn node(args: &BundleArgs) -> Vec<File> {
    let Ok(loaded) = args.settings.read() else {
        // Write a fixed note instead of the configuration errors. The errors quote the offending
        // text, which may contain a secret.
        let text = "# The configuration is invalid; `holdfast config check` lists the errors.\n";
        return vec![("settings.toml", text.to_owned())];
    };
    let report = match doctor::examine(&loaded, &args.connect) {
        Ok(findings) => finding::text(&findings),
        Err(_) if args.connect.target().is_err() => format!("{CANNOT_CONNECT}\n"),
        Err(failure) => failure.to_string(),
    };
    let data = data(&loaded.config);
    vec![
        ("settings.toml", settings(&loaded)),
        ("doctor.txt", report),
        ("data.json", format!("{data:#}\n")),
    ]
}

fn settings(loaded: &Loaded) -> String {
    let is_secret = |line: &&str| {
        let key = line.trim_start_matches("# ").split([' ', ':']).next().unwrap_or("");
        SECRETS.iter().any(|word| key.contains(word))
    };
    let text = loaded.to_file();
    let shown: Vec<&str> = text.lines().filter(|line| !is_secret(line)).collect();
    shown.join("\n") + "\n"
}

/// Counts the log and checkpoint files, and adds the result of verifying the data directory.
fn data(config: &NodeConfig) -> Value {
    let dir = &config.data;
    let files = |part: &str| {
        let entries = fs::read_dir(dir.join(part)).into_iter().flatten().flatten();
        let bytes: Vec<u64> =
            entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).collect();
        json!({ "files": bytes.len(), "bytes": bytes.iter().sum::<u64>() })
    };
    let mut found = json!({ "slots": files("seg"), "checkpoints": files("ckpt") });
    match wal::inspect(dir, &DataKeyArgs { data_key_file: config.data_key_file.clone() }) {
        Ok(mut inspected) => {
            let unknown = inspected["unknown_files"].as_array().map_or(0, Vec::len);
            inspected["unknown_files"] = unknown.into();
            found["verify"] = inspected;
        }
        Err(failure) => found["error"] = failure.message.into(),
    }
    found
}

/// Collects the status and the member list of the cluster. A failure is recorded in place of the
/// result.
fn cluster(connect: &ConnectArgs) -> Vec<File> {
    let render = |result: Result<Value, Failure>| {
        let value = result.unwrap_or_else(|failure| match connect.target() {
            Ok(_) => json!({ "error": failure.message }),
            Err(_) => json!({ "error": CANNOT_CONNECT }),
        });
        format!("{value:#}\n")
    };
    let status = block_on(status::collect_json(connect));
    let members = block_on(member::collect_json(connect));
    if let Err(Failure { message, .. }) = &members {
        let warning = "warning: cannot get the member list, so the archive omits it";
        // A failed write to stderr cannot be reported anywhere.
        writeln!(std::io::stderr().lock(), "{warning}: {message}").ok();
    }
    vec![("status.json", render(status)), ("members.json", render(members))]
}

/// Writes the archive to a new file, or to stdout for `-`. Never overwrites an existing file.
fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    if path == Path::new("-") {
        return Output::stdout().write(bytes).map(drop);
    }
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(bytes)).map_err(|error| {
        let failure = Failure::failed(format!("cannot write {}: {error}", path.display()));
        if error.kind() == ErrorKind::AlreadyExists {
            failure.hint("choose another file name, or remove the existing file")
        } else {
            failure
        }
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn archive_can_be_extracted_by_tar() {
        let dir = tempfile::tempdir().unwrap();
        let files =
            [("one.txt", "one".to_owned()), ("empty", String::new()), ("long", "ä\n".repeat(700))];
        let path = dir.path().join("x.tar");
        fs::write(&path, archive(&files, 1_700_000_000).unwrap()).unwrap();
        let unpacked =
            Command::new("tar").arg("-xf").arg(&path).arg("-C").arg(dir.path()).output().unwrap();
        assert!(unpacked.status.success() && unpacked.stderr.is_empty(), "{unpacked:?}");
        for (name, text) in files {
            let path = dir.path().join(DIRECTORY).join(name);
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
