"""Downloads jars from Maven Central, and compiles and formats our Java programs.

usage: PYTHONPATH=tests python3 -m interop.java_tools check|format

    check     compiles every program without warnings and checks the formatting
    format    formats every source file

A program is a directory with source files and a `dependencies.txt`, which has one Maven coordinate per line.
"""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from harness.tools import Unavailable, cached, digest, output

from interop.programs import HERE

ZOOKEEPER_VERSION = "3.9.4"
# ZooKeeper declares the last three as optional, but its server and command line need them.
ZOOKEEPER = [
    f"org.apache.zookeeper:zookeeper:{ZOOKEEPER_VERSION}",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "commons-cli:commons-cli:1.5.0",
]
LOGGER = "org.slf4j:slf4j-simple:2.0.20"
# These groups are never transitive dependencies. Logback logs at debug level by default, and `LOGGER` replaces it.
# RocksDB has 70 MB, which the compiler does not need.
EXCLUDED_GROUPS = ["ch.qos.logback", "org.rocksdb"]
FORMATTER = "com.google.googlejavaformat:google-java-format:2.0.0"
LIST_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
# These options shorten the start of a JVM and save memory. No suite measures Java's speed.
OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
JAVA = ["java", *OPTIONS]


def dependency_element(coordinate: str) -> str:
    fields = zip(("groupId", "artifactId", "version", "classifier"), coordinate.split(":"), strict=False)
    exclusions = "".join(f"<exclusion><groupId>{group}</groupId><artifactId>*</artifactId></exclusion>" for group in EXCLUDED_GROUPS)
    return f"<dependency>{''.join(f'<{tag}>{value}</{tag}>' for tag, value in fields)}<exclusions>{exclusions}</exclusions></dependency>"


def class_path(coordinates: Sequence[str]) -> str:
    """The class path of artifacts, given as `GROUP:NAME:VERSION[:CLASSIFIER]`, and of their dependencies."""

    def install(directory: Path) -> None:
        directory.mkdir()
        identity = "<modelVersion>4.0.0</modelVersion><groupId>holdfast</groupId><artifactId>jars</artifactId><version>0</version>"
        dependencies = "".join(map(dependency_element, dict.fromkeys(coordinates)))
        (directory / "pom.xml").write_text(f"<project>{identity}<dependencies>{dependencies}</dependencies></project>")
        maven = ["mvn", "--batch-mode", "--quiet", LIST_JARS, "-Dmdep.outputFile=listed"]
        output(*maven, cwd=directory, env={"MAVEN_OPTS": " ".join([os.environ.get("MAVEN_OPTS", ""), *OPTIONS])}, downloads=True)
        # Copies keep the cache valid when Maven's local repository is cleared.
        for number, jar in enumerate(map(Path, (directory / "listed").read_text().split(":"))):
            shutil.copy(jar, directory / f"{number:03}-{jar.name}")

    return ":".join(map(str, sorted(cached(f"jars-{digest(*coordinates)}", install).glob("*.jar"))))


def zookeeper_class_path() -> str:
    """The class path of ZooKeeper's server, client and command line."""
    return class_path([*ZOOKEEPER, LOGGER])


def zookeeper_scripts() -> Path:
    """The directory with ZooKeeper's `zkServer.sh` and `zkEnv.sh`.

    They come from Debian's source package, because Maven Central lacks them and Debian's binary package replaces `zkEnv.sh`.
    """

    def install(directory: Path) -> None:
        (directory / "lists" / "partial").mkdir(parents=True)
        targets = ["apt-get", "indextargets", "--no-release-info", "--format", "deb-src $(REPO_URI) $(RELEASE) main", "Component: main"]
        sources = {line for line in output(*targets, downloads=True).splitlines() if "/debian/ " in line}
        (directory / "sources.list").write_text("".join(f"{line}\n" for line in sorted(sources)))
        places = {"Etc::SourceList": "sources.list", "Etc::SourceParts": "none", "State::Lists": "lists", "Cache": "."}
        apt = ["apt-get", *(f"--option=Dir::{name}={directory / place}" for name, place in places.items())]
        output(*apt, "update", downloads=True)
        output(*apt, "source", "--download-only", "zookeeper", cwd=directory, downloads=True)
        archive = min(directory.glob("*.orig.tar.*"))
        output("tar", "--extract", "--file", archive, "--strip-components=1", "--wildcards", "*/bin/zk*.sh", cwd=directory)
        shutil.rmtree(directory / "lists")

    return cached("zookeeper-scripts", install) / "bin"


def build(program: str) -> str:
    """Compiles the directory `program`, and returns a class path with its classes first, then ZooKeeper and the program's dependencies."""
    lines = (HERE / program / "dependencies.txt").read_text().splitlines()
    jars = class_path([*ZOOKEEPER, LOGGER, *(line for line in lines if line and not line.startswith("#"))])
    sources = sorted((HERE / program).rglob("*.java"))
    # The `classfile` and `path` warnings concern the dependencies: annotations and manifest entries that refer to absent jars.
    javac = ["javac", *(f"-J{option}" for option in OPTIONS), "--release=25", "-Xlint:all,-classfile,-path", "-Werror", "-cp", jars]
    name = f"classes-{Path(program).name}-{digest(jars, *(source.read_text() for source in sources))}"
    return f"{cached(name, lambda classes: output(*javac, '-d', classes, *sources))}:{jars}"


def run_formatter(*flags: str) -> str:
    packages = ("api", "code", "file", "parser", "tree", "util")
    exports = [f"--add-exports=jdk.compiler/com.sun.tools.javac.{package}=ALL-UNNAMED" for package in packages]
    main = ["-cp", class_path([FORMATTER]), "com.google.googlejavaformat.java.Main"]
    return output(*JAVA, *exports, *main, *flags, *sorted(HERE.rglob("*.java")))


def main() -> None:
    if sys.argv[1:] == ["format"]:
        run_formatter("--replace")
    elif sys.argv[1:] == ["check"]:
        for dependencies in sorted(HERE.rglob("dependencies.txt")):
            build(str(dependencies.parent.relative_to(HERE)))
        if unformatted := run_formatter("--dry-run"):
            sys.exit(f"run `PYTHONPATH=tests python3 -m interop.java_tools format` to format:\n{unformatted}")
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except Unavailable as reason:
        sys.exit(str(reason))
