"""Blocks io_uring, as the default seccomp profiles of newer container runtimes do."""

import ctypes
import errno
import os
import struct

from harness.checks import require

PR_SET_SECCOMP, MODE_FILTER = 22, 2
LOAD_WORD, JUMP_IF_AT_LEAST, RETURN = 0x20, 0x35, 0x06
FAIL, ALLOW = 0x0005_0000, 0x7FFF_0000
# io_uring_setup, io_uring_enter and io_uring_register, on both x86-64 and arm64.
IO_URING_CALLS = range(425, 428)


def block_io_uring() -> None:
    """Makes the calls fail in this thread and all its future descendants. A container's own profile applies in addition."""
    # Each instruction has a code, how many instructions to skip if true and if false, and an operand.
    instructions = [
        (LOAD_WORD, 0, 0, 0),
        (JUMP_IF_AT_LEAST, 0, 2, IO_URING_CALLS.start),
        (JUMP_IF_AT_LEAST, 1, 0, IO_URING_CALLS.stop),
        (RETURN, 0, 0, FAIL | errno.EPERM),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    result = ctypes.CDLL(None, use_errno=True).prctl(PR_SET_SECCOMP, ctypes.c_ulong(MODE_FILTER), program)
    require(result == 0, f"cannot install the seccomp filter: {os.strerror(ctypes.get_errno())}")
