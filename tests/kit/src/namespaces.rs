//! Runs the whole program in private network, mount and PID namespaces.
//!
//! The run is invisible to the rest of the machine and leaves nothing behind, however it exits: the
//! kernel kills all processes of a PID namespace when its PID 1 exits, and removes mounts and
//! networks with their last process.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::tool::NAMESPACES;

/// Environment variable that is set for the process inside the namespaces.
const INSIDE: &str = "HOLDFAST_CHAOS_INSIDE";

/// Whether this process already runs inside the private namespaces.
pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Re-executes this program with the same arguments in new namespaces. Returns only on failure,
/// with the reason.
pub fn enter() -> String {
    let program = match env::current_exe() {
        Ok(program) => program,
        Err(error) => return format!("cannot determine the path of this executable: {error}"),
    };
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg(program).args(env::args_os().skip(1)).env(INSIDE, "yes");
    format!("unshare: {}", command.exec())
}
