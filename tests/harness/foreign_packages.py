"""Debian packages of another architecture, without adding it to this machine's package database."""

from functools import cache
from pathlib import Path

from harness import tools


def query(architecture: str, *arguments: str) -> str:
    """The output of `apt-cache`."""
    return tools.output("apt-cache", *apt_options(architecture), *arguments)


def unpack(architecture: str, root: Path, *packages: str) -> None:
    """Extracts the newest versions of these packages, without their dependencies."""
    root.mkdir(exist_ok=True)
    tools.output("apt-get", *apt_options(architecture), "download", *packages, cwd=root, downloads=True)
    for archive in root.glob("*.deb"):
        tools.output("dpkg-deb", "--extract", archive, root)
        archive.unlink()


@cache
def apt_options(architecture: str) -> list[str]:
    """Updates separate package lists for the architecture, and returns the options that select them."""
    state = tools.CACHE / f"apt-{architecture}"
    (state / "lists/partial").mkdir(parents=True, exist_ok=True)
    (state / "status").touch()
    settings = [f"APT::Architecture={architecture}", f"APT::Architectures={architecture}"]
    settings += [f"Dir::State={state}", f"Dir::State::status={state / 'status'}", f"Dir::Cache={state}"]
    options = [f"--option={setting}" for setting in settings]
    tools.output("apt-get", *options, "update", downloads=True)
    return options
