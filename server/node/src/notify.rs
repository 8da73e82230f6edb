//! Sends status notifications to systemd (the `sd_notify` protocol), one datagram per message.
//!
//! Nothing is sent unless `$NOTIFY_SOCKET` is set, as it is for units with `Type=notify`.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const VARIABLE: &str = "NOTIFY_SOCKET";

/// Timeout for sending a notification, in case the service manager does not read its socket.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The lifecycle stage that a node reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The node is starting, and the service manager is still waiting for it.
    Starting,
    /// The node has opened its log, so the service manager can stop waiting. The node may not serve
    /// clients yet.
    Ready,
    /// A shutdown was requested.
    Stopping,
}

/// Reports the stage and a human-readable status to the service manager.
pub(crate) fn report(stage: Stage, status: &str) {
    let Some(socket) = std::env::var_os(VARIABLE).filter(|socket| !socket.is_empty()) else {
        return;
    };
    if let Err(error) = send(&socket, &message(stage, status)) {
        tracing::warn!(%error, socket = %socket.display(), "cannot send a status notification to the service manager");
    }
}

fn message(stage: Stage, status: &str) -> String {
    let stage = match stage {
        Stage::Starting => "",
        Stage::Ready => "READY=1\n",
        Stage::Stopping => "STOPPING=1\n",
    };
    format!("{stage}STATUS={status}\n")
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 1024];
        let length = socket.recv(&mut bytes).unwrap();
        String::from_utf8(bytes[..length].to_vec()).unwrap()
    }

    #[test]
    fn notifications_reach_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), &message(Stage::Ready, "serves")).unwrap();
        assert_eq!(received(&manager), "READY=1\nSTATUS=serves\n");

        let name = format!("holdfast-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        send(OsStr::new(&format!("@{name}")), &message(Stage::Stopping, "stops")).unwrap();
        assert_eq!(received(&manager), "STOPPING=1\nSTATUS=stops\n");
    }

    #[test]
    fn missing_socket_is_an_error() {
        assert!(send(OsStr::new("/nowhere/notify"), "READY=1\n").is_err());
    }
}
