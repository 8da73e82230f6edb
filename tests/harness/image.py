"""Writes holdfast's container image as an OCI archive, without a container engine.

The settings come from the last stage of deploy/docker/Dockerfile, and `layer` repeats the files that its first stage collects.
The same inputs give the same bytes.
"""

import gzip
import hashlib
import io
import json
import re
import tarfile
import tempfile
import time
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from harness import foreign_packages, tools
from harness.architectures import Architecture, architecture_of, install
from harness.processes import ROOT

# The chart's default image, `holdfast`, as container runtimes expand it.
REPOSITORY = "docker.io/library/holdfast"
DOCKER = ROOT / "deploy/docker"
MEDIA_TYPE = "application/vnd.oci.image."

Json = dict[str, Any]


class Entry(NamedTuple):
    """A file of a tar archive, or a directory if it has no content."""

    content: bytes | None
    mode: int = 0o644
    owner: int = 0


class Blobs:
    """The content-addressed files of an archive. Adding one returns its descriptor."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}

    def add(self, kind: str, content: bytes) -> Json:
        descriptor = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        self.entries["blobs/" + digest(content).replace(":", "/")] = Entry(content)
        return descriptor

    def add_document(self, kind: str, **fields: object) -> Json:
        return self.add(kind, document(kind, **fields))


def write_archive(programs: dict[Architecture, Path], notices: dict[Architecture, str], version: str, out: Path) -> None:
    """Writes the image `holdfast:VERSION`. `notices` has the license texts of the crates that each program links."""
    blobs, manifests, config = Blobs(), [], settings() | {"Labels": {"org.opencontainers.image.version": version}}
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(max(program.stat().st_mtime for program in programs.values())))
    origin = {"created": created, "history": [{"created": created, "created_by": "scripts/release"}]}
    for architecture in sorted(programs, key=lambda it: it.name):
        platform = {"architecture": architecture.name, "os": "linux"}
        files = tar(layer(programs[architecture], config) | licenses(notices[architecture]))
        image = {**platform, **origin, "config": config, "rootfs": {"type": "layers", "diff_ids": [digest(files)]}}
        manifest = blobs.add_document(
            "manifest.v1+json",
            config=blobs.add("config.v1+json", json.dumps(image).encode()),
            layers=[blobs.add("layer.v1.tar+gzip", gzip.compress(files, compresslevel=6, mtime=0))],
        )
        manifests.append({**manifest, "platform": platform})
    index = blobs.add_document("index.v1+json", manifests=manifests)
    index["annotations"] = {"io.containerd.image.name": f"{REPOSITORY}:{version}", "org.opencontainers.image.ref.name": version}
    layout = {"oci-layout": Entry(b'{"imageLayoutVersion": "1.0.0"}'), "index.json": Entry(document("index.v1+json", manifests=[index]))}
    out.write_bytes(tar(layout | blobs.entries))


def settings() -> Json:
    """The image's configuration. An unknown instruction is an error, so that the archive cannot fall behind the Dockerfile."""
    stage = (DOCKER / "Dockerfile").read_text().split("\nFROM scratch\n")[1].replace("\\\n", " ")
    config: Json = {}
    for instruction, text in re.findall(r"^(\w+) +(.*)", stage, re.MULTILINE):
        if instruction in ("ENTRYPOINT", "CMD"):
            config[instruction.title()] = json.loads(text)
        elif instruction == "USER":
            config["User"] = text
        elif instruction == "STOPSIGNAL":
            config["StopSignal"] = text
        elif instruction == "ENV":
            config.setdefault("Env", []).extend(text.split())
        elif instruction == "VOLUME":
            config.setdefault("Volumes", {})[text] = {}
        elif instruction == "EXPOSE":
            config.setdefault("ExposedPorts", {}).update({f"{port}/tcp": {} for port in text.split()})
        elif instruction == "HEALTHCHECK":
            config["Healthcheck"] = health_check(text)
        elif instruction != "COPY":
            raise SystemExit(f"tests/harness/image.py does not support the Dockerfile's {instruction} instruction")
    return config


def health_check(text: str) -> Json:
    options, command = text.split("CMD", 1)
    check: Json = {"Test": ["CMD", *json.loads(command)]}
    for name, value in (option.split("=") for option in options.split()):
        # Durations are in nanoseconds.
        check[name.title().replace("-", "")] = int(value[:-1]) * 10**9 if value.endswith("s") else int(value)
    return check


def layer(program: Path, config: Json) -> dict[str, Entry]:
    with tempfile.TemporaryDirectory() as scratch:
        libraries = released_libraries(architecture_of(program), Path(scratch))
        executables = {"usr/bin/holdfast": program, **shared_libraries(program, libraries)}
        entries = {path: Entry(source.read_bytes(), 0o755) for path, source in executables.items()}
    entries["etc/nsswitch.conf"] = Entry((DOCKER / "nsswitch.conf").read_bytes())
    entries["etc/ssl/certs/ca-certificates.crt"] = Entry(public_ca_certificates())
    entries["tmp"] = Entry(None, 0o1777)
    for volume in config["Volumes"]:
        entries[volume.lstrip("/")] = Entry(None, 0o700, int(config["User"].split(":")[0]))
    return entries


def licenses(notices: str) -> dict[str, Entry]:
    """The license texts of holdfast, of its crates, and of the packages that the image takes files from."""
    files = {f"usr/share/doc/holdfast/{file.name}": file for file in ROOT.glob("LICENSE-*")}
    system = [f"usr/share/doc/{package}/copyright" for package in ("ca-certificates", "libc6", "libgcc-s1")]
    system += [f"usr/share/common-licenses/{name}" for name in ("GPL-3", "LGPL-2.1")]
    files |= {path: Path("/", path) for path in system}
    entries = {path: Entry(file.read_bytes()) for path, file in files.items()}
    return entries | {"usr/share/doc/holdfast/THIRD-PARTY-LICENSES": Entry(notices.encode())}


def released_libraries(architecture: Architecture, scratch: Path) -> Path:
    """The directory with the image's libraries. Those of Debian's cross compilers get no security updates, so they are not used."""
    if architecture.is_native:
        return architecture.libraries()
    foreign_packages.unpack(architecture.name, scratch, "libc6", "libgcc-s1")
    return next(scratch.rglob("libc.so.6")).parent


def shared_libraries(program: Path, directory: Path | None = None) -> dict[str, Path]:
    """The loader and the libraries of a program, by their paths in a root file system. `ldd` reads only native programs."""
    install("binutils")
    architecture = architecture_of(program)
    directory = directory or architecture.libraries()
    found: dict[str, Path] = {}
    pending = [program]
    while pending:
        headers = tools.output("readelf", "--program-headers", "--dynamic", pending.pop(), env={"LC_ALL": "C"})
        needed = [f"lib/{architecture.triplet}/{name}" for name in re.findall(r"Shared library: \[(.*)\]", headers)]
        for path in re.findall(r"interpreter: /(.*)\]", headers) + needed:
            source = directory / Path(path).name
            if source not in found.values():
                found[path] = source
                pending.append(source)
    return found


def public_ca_certificates() -> bytes:
    """Mozilla's CAs. The build machine's own bundle may include private CAs, which a release must not trust."""
    install("ca-certificates")
    return b"".join(file.read_bytes().rstrip() + b"\n" for file in sorted(Path("/usr/share/ca-certificates/mozilla").iterdir()))


def tar(entries: dict[str, Entry]) -> bytes:
    parents = {str(parent): Entry(None, 0o755) for path in entries for parent in PurePosixPath(path).parents if parent.name}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path, (content, mode, owner) in sorted((parents | entries).items()):
            header = tarfile.TarInfo(path)
            header.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
            header.size, header.mode, header.uid, header.gid = len(content or b""), mode, owner, owner
            archive.addfile(header, io.BytesIO(content or b""))
    return buffer.getvalue()


def document(kind: str, **fields: object) -> bytes:
    return json.dumps({"schemaVersion": 2, "mediaType": MEDIA_TYPE + kind, **fields}).encode()


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"
