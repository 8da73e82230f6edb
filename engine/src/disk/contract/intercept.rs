//! Observes a thread's system calls and replaces their results, through seccomp notifications.
//!
//! Unlike a plain filter, this can return a partial count, fail only one of several calls, and
//! identify the file behind a descriptor. It needs Linux 5.9, and no privileges.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::mpsc;
use std::{fs, io, thread};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

/// Calls `run` on a new thread, and passes the number and arguments of each of its system calls in
/// `numbers` to `on_call`. `on_call` returns the call's result (a negative errno for a failure), or
/// `None` to let the kernel execute the call. `run` must join any threads that it starts.
pub(in crate::disk) fn intercept<T: Send>(
    numbers: &[i64],
    run: impl FnOnce() -> T + Send,
    mut on_call: impl FnMut(i64, [u64; 6]) -> Option<i32>,
) -> T {
    let _deadline = kit::wait::Deadline::start();
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        let thread = scope.spawn(move || {
            sender.send(listen(numbers)).unwrap();
            run()
        });
        let listener = receiver.recv().unwrap();
        while let Some(call) = receive(&listener) {
            respond(&listener, call.id, on_call(call.data.nr.into(), call.data.args));
        }
        thread.join().unwrap()
    })
}

/// Returns the path of the file that this process has open as `fd`.
pub(super) fn path_of(fd: u64) -> PathBuf {
    fs::read_link(format!("/proc/self/fd/{fd}")).unwrap()
}

/// Installs a filter that suspends this thread in each of the calls, and returns its listener.
fn listen(numbers: &[i64]) -> OwnedFd {
    let instruction =
        |code: u32, jf, k| libc::sock_filter { code: code.try_into().unwrap(), jt: 0, jf, k };
    // The number of the call is at offset 0.
    let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_ABS, 0, 0)];
    for &number in numbers {
        filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, number.try_into().unwrap()));
        filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF));
    }
    filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    let program =
        libc::sock_fprog { len: filter.len().try_into().unwrap(), filter: filter.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true).unwrap();
    let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
    // SAFETY: `program` and its instructions outlive the call, and the kernel copies them.
    let fd = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
    assert!(fd >= 0, "cannot install a seccomp listener: {}", io::Error::last_os_error());
    // SAFETY: The call returned a new descriptor, which has no other owner.
    unsafe { OwnedFd::from_raw_fd(fd.try_into().unwrap()) }
}

/// Waits for the next call. Returns `None` once the filtered threads have exited.
fn receive(listener: &OwnedFd) -> Option<libc::seccomp_notif> {
    let mut fds = [PollFd::new(listener, PollFlags::IN)];
    retry_on_intr(|| poll(&mut fds, None)).unwrap();
    if !fds[0].revents().contains(PollFlags::IN) {
        return None;
    }
    let data = libc::seccomp_data { nr: 0, arch: 0, instruction_pointer: 0, args: [0; 6] };
    let mut call = libc::seccomp_notif { id: 0, pid: 0, flags: 0, data };
    let request = libc::_IOWR::<libc::seccomp_notif>(b'!'.into(), 0);
    // SAFETY: The request is `SECCOMP_IOCTL_NOTIF_RECV`, which fills one `seccomp_notif`.
    let status = unsafe { libc::ioctl(listener.as_raw_fd(), request, &raw mut call) };
    assert_eq!(status, 0, "{}", io::Error::last_os_error());
    Some(call)
}

fn respond(listener: &OwnedFd, id: u64, result: Option<i32>) {
    let (val, error, flags) = match result {
        Some(result) => (result.max(0).into(), result.min(0), 0),
        None => (0, 0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE.try_into().unwrap()),
    };
    let mut response = libc::seccomp_notif_resp { id, val, error, flags };
    let request = libc::_IOWR::<libc::seccomp_notif_resp>(b'!'.into(), 1);
    // SAFETY: The request is `SECCOMP_IOCTL_NOTIF_SEND`, which reads one `seccomp_notif_resp`.
    let status = unsafe { libc::ioctl(listener.as_raw_fd(), request, &raw mut response) };
    assert_eq!(status, 0, "{}", io::Error::last_os_error());
}
