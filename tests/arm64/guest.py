"""Runs the engine's tests and a node under an arm64 kernel, in a QEMU guest with an ext4 disk and no network device.

User-mode emulation has neither io_uring nor the seccomp filters of the disk contract tests. `guest-init` is the guest's side.
"""

import lzma
import re
import shutil
import tempfile
from pathlib import Path

from harness.architectures import install
from harness.checks import passed, require, wait_until
from harness.image import shared_libraries
from harness.processes import WORK, Process, run

from arm64.cluster import CPU
from arm64.kernels import kernel

# The Cortex-A72 has only ARMv8.0, the oldest instruction set, and no pages of 16 KiB.
CPU_BY_PAGE_KIB = {4: "cortex-a72", 16: CPU}
MODULES = ("virtio_mmio", "virtio_blk", "crc32c_generic", "ext4")
GUEST_TIMEOUT_S = 3600


def prepare() -> None:
    install("qemu-system-arm", "cpio", "e2fsprogs")
    for page_kib in CPU_BY_PAGE_KIB:
        kernel(page_kib)


def check(page_kib: int, programs: dict[str, Path]) -> None:
    """`programs` has the files of the commands `holdfast`, `engine` and `log`."""
    console = boot(page_kib, programs)
    require(f"pages of {page_kib} KiB" in console, f"the guest does not have pages of {page_kib} KiB")
    for claim in re.findall(r"^passed: (.*)", console, re.MULTILINE):
        passed(f"{page_kib} KiB guest: {claim}")
    require("all checks passed" in console, f"a check failed in the guest:\n{console}")


def boot(page_kib: int, programs: dict[str, Path]) -> str:
    """Runs the guest until it powers off, and returns the output of its console."""
    package = kernel(page_kib)
    with tempfile.TemporaryDirectory(dir=WORK) as directory:
        root, initrd, disk = (Path(directory, name) for name in ("root", "initrd", "disk"))
        stage(root, package, programs)
        run("cpio", "--create", "--format=newc", "-O", initrd, stdin=run("find", ".", cwd=root), cwd=root)
        run("mkfs.ext4", "-q", disk, "8G")
        guest = Process(
            f"guest-{page_kib}k",
            *("qemu-system-aarch64", "-machine", "virt", "-cpu", CPU_BY_PAGE_KIB[page_kib], "-smp", "2", "-m", "3G"),
            *("-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot"),
            *("-kernel", next(package.glob("boot/vmlinuz-*")), "-initrd", initrd, "-append", "console=ttyAMA0 quiet panic=-1"),
            *("-drive", f"id=disk,file={disk},format=raw,if=none,cache=unsafe", "-device", "virtio-blk-device,drive=disk"),
        )
        try:
            wait_until("the guest powers off", lambda: guest.poll() is not None, GUEST_TIMEOUT_S)
        finally:
            guest.kill()
    return guest.output()


def stage(root: Path, package: Path, programs: dict[str, Path]) -> None:
    files = {"init": Path(__file__).with_name("guest-init"), "bin/busybox": next(package.rglob("bin/busybox"))}
    for name, program in programs.items():
        files |= {f"bin/{name}": program, **shared_libraries(program)}
    for path, source in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / path)
    # Cargo compiles the path of the tests' temporary directory into them.
    (root / "cargo-tmp").write_text(str(programs["log"].resolve().parents[2] / "tmp"))
    (root / "modules").mkdir()
    for number, (name, code) in enumerate(modules(package, *MODULES).items()):
        (root / f"modules/{number:02}-{name}.ko").write_bytes(code)


def modules(package: Path, *names: str) -> dict[str, bytes]:
    """The code of these kernel modules, each after its dependencies. A module without a file is built into the kernel."""
    found: dict[str, bytes] = {}
    for name in filter(None, names):
        for file in package.rglob(f"{name}.ko*"):
            code = lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()
            (dependencies,) = re.findall(rb"\0depends=([^\0]*)", code)
            found |= modules(package, *dependencies.decode().split(",")) | {name: code}
    return found
