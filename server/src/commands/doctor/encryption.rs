//! Reports whether the data directory is encrypted, with `--data-key-file` or with dm-crypt.
//!
//! For dm-crypt, the check follows the stack of block devices in sysfs, so it sees through LVM,
//! software RAID and partitions. It cannot see encryption by the disk, the file system or a cloud
//! provider.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use engine::disk::open::mount;
use engine::format::META_PATH;
use node::config::NodeConfig;
use node::encryption::peek_meta;
use rustix::fs::{major, minor};

use super::finding::Finding;
use super::write_latency::nearest_existing_dir;

pub(super) const CHECK: &str = "encryption";

/// The most layers of block devices that the check follows.
const LAYERS_MAX: usize = 16;
/// The device-mapper targets that cryptsetup also creates, and that do not encrypt.
const WITHOUT_ENCRYPTION: [&str; 3] = ["CRYPT-VERITY-", "CRYPT-INTEGRITY-", "CRYPT-SUBDEV-"];

/// The names of the dm-crypt devices below a device, and of the disks that it reaches without one.
#[derive(Default, PartialEq, Eq, Debug)]
struct Backing {
    encrypted: Vec<String>,
    plain: Vec<String>,
}

/// Checks the data directory and its device. Encryption is optional, so its absence is no warning.
/// The validation of the settings reports a key file that does not open the directory.
pub(super) fn encryption(config: &NodeConfig) -> Finding {
    let meta = peek_meta(&config.data);
    if let Some(key) = meta.as_ref().and_then(|meta| meta.data_key) {
        return Finding::ok(CHECK, format!("the data directory is encrypted with key {}", key.id));
    }
    if meta.is_none() && config.data_key_file.is_some() {
        if let Ok(false) = config.data.join(META_PATH).try_exists() {
            return Finding::ok(CHECK, "--data-key-file encrypts a new data directory");
        }
        let text = "cannot read META, so the key was not checked";
        return Finding::warning(CHECK, text, "run `holdfast doctor` as the directory's owner");
    }
    let dir = nearest_existing_dir(&config.data);
    // Btrfs reports an anonymous device for its files, so also try the source of the mount.
    let source = mount(&dir).and_then(|mount| fs::metadata(mount.source).ok());
    let source = source.filter(|it| it.file_type().is_block_device()).map(|it| it.rdev());
    let devices = fs::metadata(&dir).map(|it| it.dev()).into_iter().chain(source);
    let mut devices = devices.map(|it| format!("/sys/dev/block/{}:{}", major(it), minor(it)));
    describe(devices.find_map(|device| backing(Path::new(&device))))
}

fn describe(backing: Option<Backing>) -> Finding {
    let Some(Backing { encrypted, plain }) = backing else {
        return Finding::ok(CHECK, "unknown: no block device of the data directory is visible");
    };
    let (encrypted, plain) = (encrypted.join(", "), plain.join(", "));
    let finding = if plain.is_empty() {
        Finding::ok(CHECK, format!("the data directory is on dm-crypt ({encrypted})"))
    } else if encrypted.is_empty() {
        let text = format!(
            "the data directory is not on dm-crypt ({plain}); encryption by the disk or a cloud \
             provider cannot be detected"
        );
        Finding::ok(CHECK, text)
    } else {
        let text = format!("the data directory is on dm-crypt ({encrypted}), but also on {plain}");
        Finding::warning(CHECK, text, "encrypt every device of the volume")
    };
    let metrics = [("dm_crypt".to_owned(), plain.is_empty().into())].into_iter().collect();
    Finding { metrics, ..finding }
}

/// Examines the device with this directory in sysfs. Returns `None` if the stack cannot be read.
fn backing(device: &Path) -> Option<Backing> {
    let mut backing = Backing::default();
    visit(device, LAYERS_MAX, &mut backing)?;
    for names in [&mut backing.encrypted, &mut backing.plain] {
        names.sort();
        names.dedup();
    }
    Some(backing)
}

fn visit(device: &Path, layers: usize, backing: &mut Backing) -> Option<()> {
    let (device, layers) = (fs::canonicalize(device).ok()?, layers.checked_sub(1)?);
    let read = |file| fs::read_to_string(device.join(file)).map(|text| text.trim().to_owned());
    let name = read("dm/name").unwrap_or(device.file_name()?.to_string_lossy().into_owned());
    let uuid = read("dm/uuid").unwrap_or_default();
    if uuid.starts_with("CRYPT-") && !WITHOUT_ENCRYPTION.iter().any(|it| uuid.starts_with(it)) {
        backing.encrypted.push(name);
        return Some(());
    }
    // The directory of a partition is inside the directory of its disk.
    let disk = if device.join("partition").exists() { device.parent()? } else { &device };
    let lower = fs::read_dir(disk.join("slaves")).into_iter().flatten().flatten();
    let lower: Vec<PathBuf> = lower.map(|entry| entry.path()).collect();
    if lower.is_empty() {
        backing.plain.push(name);
    }
    lower.iter().try_for_each(|device| visit(device, layers, backing))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::finding::Grade;
    use super::*;

    /// Adds a device to a fake sysfs. A name with a slash is a partition.
    fn add(root: &Path, name: &str, uuid: &str, lower: &[&str]) {
        let device = root.join(name);
        fs::create_dir_all(device.join("slaves")).unwrap();
        if name.contains('/') {
            fs::write(device.join("partition"), "1\n").unwrap();
        }
        if !uuid.is_empty() {
            fs::create_dir(device.join("dm")).unwrap();
            fs::write(device.join("dm/uuid"), format!("{uuid}\n")).unwrap();
            fs::write(device.join("dm/name"), format!("{name}-name\n")).unwrap();
        }
        for (number, lower) in lower.iter().enumerate() {
            symlink(root.join(lower), device.join(format!("slaves/{number}"))).unwrap();
        }
    }

    #[test]
    fn dm_crypt_is_found_below_lvm_raid_and_partitions() {
        let sysfs = tempfile::tempdir().unwrap();
        let root = sysfs.path();
        add(root, "sda/sda1", "", &[]);
        add(root, "sdb", "", &[]);
        add(root, "luks", "CRYPT-LUKS2-0123-luks", &["sda/sda1"]);
        add(root, "lvm", "LVM-abc", &["luks"]);
        add(root, "md0", "", &["lvm", "luks"]);
        add(root, "md0/md0p1", "", &[]);
        add(root, "mixed", "LVM-def", &["luks", "sdb"]);
        add(root, "integrity", "CRYPT-INTEGRITY-x", &["sdb"]);
        add(root, "cycle", "LVM-ghi", &["cycle"]);
        let report = |name: &str| describe(backing(&root.join(name)));

        for name in ["luks", "lvm", "md0/md0p1"] {
            assert_eq!(report(name).text, "the data directory is on dm-crypt (luks-name)");
            assert_eq!(report(name).metrics["dm_crypt"], true);
        }
        for (name, grade, text) in [
            ("sda/sda1", Grade::Ok, "not on dm-crypt (sda1)"),
            ("integrity", Grade::Ok, "not on dm-crypt (sdb)"),
            ("mixed", Grade::Warning, "but also on sdb"),
        ] {
            let finding = report(name);
            assert!(finding.text.contains(text) && finding.grade == grade, "{finding:?}");
            assert_eq!(finding.metrics["dm_crypt"], false);
        }
        for name in ["missing", "cycle"] {
            assert!(report(name).text.starts_with("unknown") && report(name).metrics.is_empty());
        }
    }
}
