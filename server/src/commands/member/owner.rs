//! Makes offline commands create files as the user that runs the node.
//!
//! A node's files are private to their owner. If root replaced the `META` file of a data directory,
//! the node could not start.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ctl::outcome::Failure;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid};

/// The flag of every command that writes to a data directory.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct OwnerArgs {
    /// Create files as the current user, even if DIR belongs to another user
    #[arg(long)]
    as_current_user: bool,
}

/// The user and group of a node's files.
#[derive(Clone, Copy, Debug)]
struct Owner {
    uid: Uid,
    gid: Gid,
}

impl OwnerArgs {
    /// Makes sure that new files will belong to the owner of the data directory `dir`. If this
    /// process runs as root, it switches to that owner. Any other user must already be the owner,
    /// unless root owns the directory. `--as-current-user` skips all of this.
    ///
    /// The switch applies to the calling thread and to the threads that it starts afterwards.
    pub(super) fn act_as_owner(self, dir: &Path) -> Result<(), Failure> {
        if self.as_current_user {
            return Ok(());
        }
        let shown = dir.display();
        let owner = Owner::of(dir).map_err(|error| {
            Failure::failed(format!("cannot read the owner of {shown}: {error}"))
        })?;
        let user = geteuid();
        // No switch is needed if this process already runs as the owner. None is needed if the
        // owner is root either, because a node that runs as root can open the files of any user.
        if owner.uid == user || owner.uid.is_root() {
            return Ok(());
        }
        let uid = owner.uid.as_raw();
        let problem = if user.is_root() {
            let Err(error) = owner.assume() else { return Ok(()) };
            format!("switching to that user failed: {error}")
        } else {
            format!("the node could not open files that user {} creates", user.as_raw())
        };
        Err(Failure::failed(format!("{shown} belongs to user {uid}, and {problem}")).hint(format!(
            "run the command as that user (`sudo -u '#{uid}' holdfast …`), or add --as-current-user and fix the ownership afterwards"
        )))
    }
}

impl Owner {
    /// Determines which user runs the node whose data directory is `dir`. This is the owner of the
    /// `META` file, or the owner of the directory if root owns `META`. The file takes precedence,
    /// because a volume's top directory often belongs to root and is writable for the node's group.
    fn of(dir: &Path) -> io::Result<Owner> {
        let meta = fs::metadata(dir.join("META"))?;
        let file = if meta.uid() == 0 { fs::metadata(dir)? } else { meta };
        Ok(Owner { uid: Uid::from_raw(file.uid()), gid: Gid::from_raw(file.gid()) })
    }

    /// Sets this thread's effective user and group ids, so that new files belong to this owner. The
    /// thread keeps root's capabilities, because the owner may lack permission to traverse the
    /// path. That happens with systemd's `DynamicUser=` and with container volumes.
    fn assume(self) -> io::Result<()> {
        let held = capabilities(None)?;
        set_thread_res_gid(None, self.gid, None)?;
        set_thread_res_uid(None, self.uid, None)?;
        Ok(set_capabilities(None, held)?)
    }
}
