//! `holdfast backup keygen`: creates a key file, or adds a new key to one.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs};
use objects::Keys;
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use rustix::io::Errno;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::store::read_key_file;
use crate::target::{directory, rename};

/// The extended attribute with a file's POSIX ACL.
const ACL: &str = "system.posix_acl_access";
/// The extended attributes that control access to a file.
const ACCESS_ATTRIBUTES: [&str; 2] = [ACL, "security.selinux"];
/// Linux's limit on the value of an extended attribute.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The key file; `-` prints the key
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Add the key to the top of an existing file, and keep the old keys for decryption
    #[arg(long)]
    rotate: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let (id, line) = Keys::generate().map_err(|error| Failure::failed(error.to_string()))?;
    let mut output = Output::stdout();
    if args.file == Path::new("-") {
        if args.rotate {
            return Err(Failure::usage("--rotate needs the path of a key file"));
        }
        output.line(&line)?;
        return Ok(Exit::Done);
    }
    let name = args.file.display();
    let written = if args.rotate {
        replace(&args.file, &format!("{line}\n{}", read_key_file(&args.file)?.1))
    } else {
        temporary(&args.file, &format!("{line}\n")).and_then(|it| rename(it, &args.file, false))
    };
    written.map_err(|error| {
        if error.kind() == ErrorKind::AlreadyExists {
            Failure::failed(format!("{name} already exists"))
                .hint("--rotate adds a new key to the file and keeps the old keys")
        } else {
            Failure::failed(format!("cannot write the key file {name}: {error}"))
        }
    })?;
    match args.output.format {
        Format::Plain => output.line(&format!(
            "wrote key {id} to {name}; keep a copy elsewhere, because nothing else decrypts the data"
        ))?,
        Format::Json => output.json(&json!({ "key_id": id.to_string() }))?,
    };
    Ok(Exit::Done)
}

/// Replaces a file atomically, and keeps its owner, its access control and any symlink to it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let (old, new) = (fs::metadata(&path)?, temporary(&path, text)?);
    fchown(&new, Some(old.uid()), Some(old.gid()))?;
    // The ACL comes first, because the mode's group bits are the mask of the old file's ACL.
    for name in ACCESS_ATTRIBUTES {
        copy_attribute(name, &path, new.path()).map_err(|error| {
            io::Error::other(format!("cannot keep its attribute {name}: {error}"))
        })?;
    }
    new.as_file().set_permissions(old.permissions())?;
    rename(new, &path, true)
}

/// Makes an extended attribute of `to` equal to that of `from`. This also removes an ACL that `to`
/// has inherited from its directory.
fn copy_attribute(name: &str, from: &Path, to: &Path) -> Result<(), Errno> {
    match attribute(name, from)? {
        value if value == attribute(name, to)? => Ok(()),
        Some(value) => setxattr(to, name, &value, XattrFlags::empty()),
        None => removexattr(to, name),
    }
}

fn attribute(name: &str, path: &Path) -> Result<Option<Vec<u8>>, Errno> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match getxattr(path, name, &mut value[..]) {
        Ok(bytes) => Ok(Some(value[..bytes].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes `text` to a temporary file beside `path`, which only the owner can read.
fn temporary(path: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory(path))?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes `user::rw-,user:ID:r--,group::---,mask::r--,other::---` for the current user.
    fn acl() -> Vec<u8> {
        let user = rustix::process::getuid().as_raw();
        let entries: [(u16, u16, u32); 5] =
            [(1, 6, !0), (2, 4, user), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)];
        let mut bytes = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in entries {
            bytes.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    /// Regression test: a rotation dropped the ACL, and its mask became a permission of the group.
    #[test]
    fn replaced_file_neither_loses_nor_inherits_an_acl() {
        let dir = tempfile::tempdir().unwrap();
        let [with, without] = ["with", "without"].map(|name| dir.path().join(name));
        for path in [&with, &without] {
            fs::write(path, "old").unwrap();
        }
        match setxattr(&with, ACL, &acl(), XattrFlags::empty()) {
            // The file system of the temporary directory has no ACLs.
            Err(Errno::NOTSUP) => return,
            result => result.unwrap(),
        }
        replace(&with, "new").unwrap();
        assert_eq!(attribute(ACL, &with), Ok(Some(acl())));
        assert_eq!(fs::read_to_string(&with).unwrap(), "new");

        setxattr(dir.path(), "system.posix_acl_default", &acl(), XattrFlags::empty()).unwrap();
        replace(&without, "new").unwrap();
        assert_eq!(attribute(ACL, &without), Ok(None));
    }
}
