//! Reads the password for the source of an import, and keeps it out of the process list.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use ctl::outcome::Failure;
use ctl::secret;

/// Unlike the arguments of a process, its environment is readable only by its owner.
const VARIABLE: &str = "HOLDFAST_FROM_PASSWORD";
const FLAG: &str = "--from-user";

/// If `user` has the form `NAME:PASSWORD`, replaces this process with one that has only the name in
/// its arguments. The caller must not have read any input yet.
pub(crate) fn hide(user: Option<&str>, password_file: Option<&Path>) -> Result<(), Failure> {
    // With a password file, a colon is a part of the name.
    let Some(user) = user.filter(|_| password_file.is_none()) else { return Ok(()) };
    let Some((name, password)) = user.split_once(':') else { return Ok(()) };
    let mut arguments: Vec<OsString> = env::args_os().collect();
    let inline = format!("{FLAG}={user}");
    for index in 1..arguments.len() {
        if arguments[index] == *inline {
            arguments[index] = format!("{FLAG}={name}").into();
        } else if arguments[index - 1] == FLAG && arguments[index] == user {
            arguments[index] = name.into();
        }
    }
    let error = match env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(&arguments[0])
            .args(&arguments[1..])
            .env(VARIABLE, password)
            .exec(),
        Err(error) => error,
    };
    Err(Failure::failed(format!("cannot remove the password from the process list: {error}"))
        .hint("pass only the name to --from-user, and the password in --from-password-file"))
}

/// Returns the password of the user `name` of `system`, from `file`, the environment or a prompt.
pub(crate) fn read(system: &str, name: &str, file: Option<&Path>) -> Result<String, Failure> {
    match (file, env::var(VARIABLE)) {
        (Some(path), _) => secret::from_file(path),
        (None, Ok(password)) => Ok(password),
        (None, Err(_)) => secret::prompt_password(&format!("{system} password of {name}")),
    }
}
