"""The architectures of a release, and how a Debian or Ubuntu machine builds and runs the programs of each."""

import platform
import shutil
from dataclasses import dataclass
from pathlib import Path

from harness import tools

BUILD_RELEASE = ("build", "--package=holdfast-server", "--bin=holdfast", "--release", "--locked", "--features=cloud")


@dataclass(frozen=True)
class Architecture:
    name: str  # In Debian packages and OCI images.
    machine: str  # In `uname`, Rust and QEMU.
    elf_machine: int

    @property
    def is_native(self) -> bool:
        return self.machine == platform.machine()

    @property
    def triplet(self) -> str:
        return f"{self.machine}-linux-gnu"

    @property
    def rust_target(self) -> str:
        return f"{self.machine}-unknown-linux-gnu"

    def libraries(self) -> Path:
        """The directory with the C library and the dynamic loader."""
        if self.is_native:
            return Path("/lib", self.triplet)
        install(f"libc6-{self.name}-cross", f"libgcc-s1-{self.name}-cross")
        return Path("/usr", self.triplet, "lib")

    def emulator(self) -> list[str]:
        """The words that precede a program in a command. A native program needs none."""
        if self.is_native:
            return []
        install("qemu-user")
        return [f"qemu-{self.machine}", "-L", str(self.libraries().parent)]

    def cargo_executables(self, *arguments: str) -> list[Path]:
        """The programs that a cargo command builds for this architecture."""
        if self.is_native:
            return tools.cargo_executables(*arguments)
        install(f"gcc-{self.triplet.replace('_', '-')}", f"libc6-dev-{self.name}-cross")
        target = self.rust_target
        arguments += (f"--target={target}", f"--config=target.{target}.linker='{self.triplet}-gcc'")
        if Path(tools.output("rustc", "--print=target-libdir", f"--target={target}").strip()).exists():
            return tools.cargo_executables(*arguments)
        # Without `rustup target add`, the standard library is built from its sources, which takes unstable options of Cargo.
        version = tools.output("rustc", "--version").split()[1]
        sources = tools.conda(f"rust-src={version}").parent / "lib/rustlib/src/rust/library"
        unstable = {"RUSTC_BOOTSTRAP": "1", "__CARGO_TESTS_ONLY_SRC_ROOT": str(sources)}
        return tools.cargo_executables(*arguments, "-Zbuild-std=std,panic_abort,panic_unwind", env=unstable)

    def build_release(self) -> Path:
        """The server with the features of a release, but without profile-guided optimization."""
        return self.cargo_executables(*BUILD_RELEASE)[0]


AMD64 = Architecture("amd64", "x86_64", 62)
ARM64 = Architecture("arm64", "aarch64", 183)
ARCHITECTURES = (AMD64, ARM64)


def architecture_of(program: Path) -> Architecture:
    if not program.is_file():
        raise SystemExit(f"{program} is not a file")
    with program.open("rb") as file:
        header = file.read(20)
    for architecture in ARCHITECTURES:
        if header.startswith(b"\x7fELF") and int.from_bytes(header[18:], "little") == architecture.elf_machine:
            return architecture
    raise SystemExit(f"{program} is not a Linux program for x86-64 or arm64")


def command(program: Path) -> list[str]:
    """The command that runs a program of either architecture."""
    return [*architecture_of(program).emulator(), str(program)]


def install(*packages: str) -> None:
    """Installs the missing Debian packages. Unlike those of `tools.debian`, compilers and emulators need their usual paths."""
    if not shutil.which("dpkg-query"):
        raise tools.Unavailable(f"this step needs Debian or Ubuntu, with {', '.join(packages)}")
    states = tools.output("dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status}\n").splitlines()
    if missing := [package for package in packages if f"{package} installed" not in states]:
        try:
            for step in (["update"], ["install", "--yes", "--no-install-recommends", *missing]):
                tools.output("apt-get", *step, env={"DEBIAN_FRONTEND": "noninteractive"}, downloads=True)
        except tools.Unavailable as error:
            raise tools.Unavailable(f"install {', '.join(missing)} as root: {error}") from error
