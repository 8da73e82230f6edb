"""Downloads Debian's arm64 kernels and BusyBox."""

import re
from pathlib import Path

from harness import foreign_packages, tools

# A pattern for the kernel's metapackage, by page size in KiB. Debian has no kernel with pages of 64 KiB.
KERNELS = {4: r"^linux-image-arm64$", 16: r"^linux-image-([0-9.]+-)?arm64-16k$"}


def kernel(page_kib: int) -> Path:
    """A directory with the files of the kernel's package and of BusyBox."""

    def install(root: Path) -> None:
        found = foreign_packages.query("arm64", "search", "--names-only", KERNELS[page_kib]).split()
        if not found:
            raise tools.Unavailable(f"this distribution has no arm64 kernel with pages of {page_kib} KiB")
        (package,) = re.findall(r" (linux-image-\S+)", foreign_packages.query("arm64", "depends", "--important", found[0]))
        foreign_packages.unpack("arm64", root, package, "busybox-static")

    return tools.cached(f"debian-arm64-kernel-{page_kib}k", install)
