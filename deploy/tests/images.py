"""Assembles the images that the checks need besides the release's, because they can pull none."""

import hashlib
import json
import re
import shutil
import tempfile
from pathlib import Path

from harness import image
from harness.architectures import architecture_of
from harness.kubernetes import Object
from harness.processes import ROOT, WORK, run

# The manual's registry. Its images are imported, and its name does not resolve.
REGISTRY = "registry.example.com"


def pack(root: Path, config: Object) -> Path:
    """Replaces the directory `root` with an image archive that has it as its only layer."""
    archive = root.with_suffix(".tar")
    with tempfile.TemporaryDirectory(dir=WORK) as parts:
        run("tar", "--create", "--numeric-owner", f"--file={parts}/layer.tar", ".", cwd=root)
        layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(Path(parts, 'layer.tar').read_bytes()).hexdigest()}"]}
        details = {"architecture": run("dpkg", "--print-architecture").strip(), "os": "linux", "config": config, "rootfs": layers}
        manifest = {"Config": "config.json", "RepoTags": [f"{REGISTRY}/{root.name}:assembled"], "Layers": ["layer.tar"]}
        Path(parts, "config.json").write_text(json.dumps(details))
        Path(parts, "manifest.json").write_text(json.dumps([manifest]))
        run("tar", "--create", f"--file={archive}", "manifest.json", "config.json", "layer.tar", cwd=parts)
    shutil.rmtree(root)
    return archive


def of_program(program: Path, *arguments: str) -> Path:
    """An image with one program and its shared libraries."""
    root = WORK / "images" / program.name
    libraries = image.shared_libraries(program, Path("/lib", architecture_of(program).triplet))
    for path, source in {f"usr/bin/{program.name}": program, **libraries}.items():
        run("install", "-D", source, root / path)
    return pack(root, {"Env": ["PATH=/usr/bin"], "Entrypoint": [program.name, *arguments]})


def of_dockerfile(program: Path) -> Path:
    """The last stage of the Dockerfile, assembled by its own command around a program that is already built."""
    root, config = WORK / "images/dockerfile", image.settings()
    assemble = re.findall(r"(?m)^RUN (.*)", (image.DOCKER / "Dockerfile").read_text().replace("\\\n", " "))[-1]
    [volume] = config["Volumes"]
    run("install", "-D", program, root / "usr/bin/holdfast")
    script = assemble.replace("/image", str(root)).replace(" /data", f" {root}{volume}")
    # As in the build stage, `ldd` must find Debian's libraries: the image's loader does not search a local compiler's directory.
    run("env", f"LD_LIBRARY_PATH=/lib/{architecture_of(program).triplet}", "bash", "-o", "pipefail", "-c", script, cwd=ROOT)
    return pack(root, config)
