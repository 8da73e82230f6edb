"""Runs a shell command until it exits or standard input closes, and then ends every process that the command has started.

usage: supervisor.py GRACE_SECONDS COMMAND

The soak holds the other end of standard input, so even a soak that gets SIGKILL leaves no process behind. The exit code is the command's.
"""

import ctypes
import os
import select
import signal
import subprocess
import sys
import time

PR_SET_CHILD_SUBREAPER = 36
POLL_S = 0.01
# A process that is stuck in the kernel survives SIGKILL, and must not hold up the soak for longer than this.
KILL_WAIT_S = 60


def reset_signals() -> None:
    """Python ignores SIGPIPE and SIGXFSZ, and a shell's background job ignores the others. Tests of signals must not inherit that."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        signal.signal(number, signal.SIG_DFL)


def reap(codes: dict[int, int]) -> bool:
    """Adds the exit codes of the children that have ended, and returns whether a child remains."""
    try:
        while (child := os.waitpid(-1, os.WNOHANG))[0]:
            codes[child[0]] = os.waitstatus_to_exitcode(child[1])
    except ChildProcessError:
        return False
    return True


def children() -> list[int]:
    found = []
    for process in filter(str.isdecimal, os.listdir("/proc")):
        try:
            with open(f"/proc/{process}/stat", "rb") as stat:
                if int(stat.read().rpartition(b")")[2].split()[1]) == os.getpid():
                    found.append(int(process))
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


def main(grace_s: float, command: str) -> int:
    # Orphans become children of this process, even if they have left the command's session.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0) != 0:
        sys.exit("error: the supervisor cannot become a subreaper")
    # `os.posix_spawn` cannot start a session if Python was built against an old glibc. The variable `process` must stay alive, because
    # the finalizer of `Popen` could take the exit code from `reap`.
    bash = ["bash", "-c", command]
    process = subprocess.Popen(bash, stdin=subprocess.DEVNULL, start_new_session=True, preexec_fn=reset_signals)  # noqa: PLW1509 (no threads)
    shell = process.pid
    codes: dict[int, int] = {}
    while reap(codes) and shell not in codes:
        if select.select([sys.stdin], [], [], POLL_S)[0]:
            break
    # After SIGINT, scripts remove their data. After SIGKILL, the harnesses' cleanup processes in other groups do so.
    for number in (signal.SIGINT, signal.SIGKILL):
        deadline = time.monotonic() + grace_s
        try:
            os.killpg(shell, number)
        except ProcessLookupError:
            pass
        while reap(codes) and time.monotonic() < deadline:
            time.sleep(POLL_S)
    deadline = time.monotonic() + KILL_WAIT_S
    while reap(codes):
        if time.monotonic() > deadline:
            sys.exit(f"error: the processes {children()} did not exit within {KILL_WAIT_S} s of SIGKILL")
        for child in children():
            os.kill(child, signal.SIGKILL)
        time.sleep(POLL_S)
    return codes[shell] if codes[shell] >= 0 else 128 - codes[shell]


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1]), sys.argv[2]))
