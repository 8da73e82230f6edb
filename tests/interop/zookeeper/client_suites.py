"""The test suites of ZooKeeper's clients. Each function downloads and builds what its suite needs, and returns the jobs."""

import re
import shlex
import shutil
import zipfile
from collections.abc import Callable
from pathlib import Path

from interop import java_tools, programs
from interop.java_tools import JAVA, ZOOKEEPER_VERSION
from interop.jobs import Job, Options, skip_python_tests

CURATOR_VERSION = "5.9.0"
CURATOR_TESTS = [f"org.apache.curator:curator-{module}:{CURATOR_VERSION}:tests" for module in ("framework", "recipes")]
CURATOR_LIBRARIES = [
    f"org.apache.curator:curator-recipes:{CURATOR_VERSION}",
    "com.fasterxml.jackson.dataformat:jackson-dataformat-yaml:2.18.1",
    "org.apache.commons:commons-math:2.2",
    "org.assertj:assertj-core:3.23.1",
    "org.awaitility:awaitility:4.1.1",
    "org.mockito:mockito-core:4.9.0",
]
# The four exceptions are base classes and helpers without tests of their own.
CURATOR_CLASSES = re.compile(r"\.Test(?!CleanState|EventOrdering|InterProcessMutexBase|QueueItem)\w+$")
ZOOKEEPER_TESTS = f"org.apache.zookeeper:zookeeper:{ZOOKEEPER_VERSION}:tests"
ZOOKEEPER_LIBRARIES = [
    "junit:junit:4.13.2",
    "org.apache.commons:commons-collections4:4.4",
    "org.hamcrest:hamcrest:2.2",
    "org.mockito:mockito-core:4.9.0",
]
# The test classes of ZooKeeper that use a standalone server through a client. The others test the server's own classes, quotas or tools.
CLIENT_FACING = re.compile(
    r"org\.apache\.zookeeper\.(test\.|server\.)?"
    r"(ACLRoot|AsyncOps|Auth|BufferSize|Check|Chroot|ChrootAsync|ChrootClient|Client|Create|CreateContainer|CreateTTL|DisconnectedWatcher"
    r"|FourLetterWords|GetAllChildrenNumber|GetChildren2|GetEphemerals|MultiAsyncTransaction|MultiOperation|NullData"
    r"|PersistentRecursiveWatcher|PersistentWatcher|PersistentWatcherACL|RemoveWatches|RemoveWatchesCmd|SaslAuth\w*|SessionInvalidation"
    r"|SessionTimeout|Stat|SyncCall|Watcher|WatcherFunc|ZKUtil|ZooKeeper)Test"
)
# ZooKeeper's build sets this property for all tests. The password is `test`.
SUPER_DIGEST = "-Dzookeeper.DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU="
# One test expects that it cannot read a file, although it runs as root.
WITHOUT_FILE_PRIVILEGES = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]


def environment() -> dict[str, str]:
    """The variables with which the programs `zookeeper` and `zookeeper-original` of a job start ZooKeeper."""
    class_path = java_tools.zookeeper_class_path()
    java = shlex.join([shutil.which("java") or "java", *java_tools.OPTIONS])
    return {"ZOOKEEPER_JAVA": java, "ZOOKEEPER_CLASSPATH": class_path, "ZOOKEEPER_VERSION": ZOOKEEPER_VERSION}


def kazoo(_: Options) -> list[Job]:
    """One job per test file. kazoo starts three servers by running `java`, which here is the server under test."""
    python = programs.python_environment("kazoo")
    sources = python / "sources" / "kazoo"
    with_java = ["sh", "-c", 'ln -s zookeeper "$INTEROP_BIN/java" && exec "$@"', "sh"]
    flags = ["--color=no", "--tb=short", "-o", "log_cli=false", "-p", "no:cacheprovider", "-W", "ignore"]
    command: list[str | Path] = [*with_java, python / "bin" / "python", "-m", "pytest", *flags]
    # With CI set, kazoo also checks the version that the server reports.
    env = environment() | {"CI": "true"}
    files = sorted(sources.glob("kazoo/tests/test_*.py"))
    return [Job(file.stem, [*command, file.relative_to(sources)], 1800, sources, env, skip=skip_python_tests) for file in files]


def classes_in(class_path: str) -> list[str]:
    """The top-level classes in the test jars of a class path."""
    names = []
    for jar in class_path.split(":"):
        if jar.endswith("-tests.jar"):
            with zipfile.ZipFile(jar) as archive:
                names += [name for name in archive.namelist() if name.endswith(".class") and "$" not in name]
    return sorted(name.removesuffix(".class").replace("/", ".") for name in names)


def junit_job(test_class: str, class_path: str, *options: str) -> Job:
    """One JVM per class, as in both projects' own builds, because the tests change static state."""
    java = [
        *JAVA,
        "-ea",
        "-Xmx512m",
        "-Djava.net.preferIPv4Stack=true",
        "-Djava.io.tmpdir=.",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    ]
    prefix = WITHOUT_FILE_PRIVILEGES if test_class.endswith(".ZKUtilTest") else []
    command = [*prefix, *java, *options, "-cp", class_path, "holdfast.interop.TestRunner", test_class]
    return Job(test_class.rpartition(".")[2], command, 1800, env=environment(), skip=list)


def zookeeper_client(_: Options) -> list[Job]:
    jars = java_tools.class_path([ZOOKEEPER_TESTS, *ZOOKEEPER_LIBRARIES])
    class_path = f"{java_tools.build('zookeeper/junit')}:{jars}"

    def job(test_class: str) -> Job:
        # This class sets the limit after its first server has started, which has no effect on a separate process.
        limit = ["-Djute.maxbuffer=100"] if test_class.endswith(".BufferSizeTest") else []
        return junit_job(test_class, class_path, "-Dzookeeper.serverCnxnFactory=holdfast.interop.ProcessFactory", SUPER_DIGEST, *limit)

    return [job(name) for name in classes_in(jars) if CLIENT_FACING.fullmatch(name)]


def curator(_: Options) -> list[Job]:
    """Curator's own build also gives each test three attempts."""
    jars = java_tools.class_path([*CURATOR_TESTS, *CURATOR_LIBRARIES])
    class_path = f"{java_tools.build('zookeeper/junit')}:{jars}"
    return [junit_job(name, class_path, "-Dinterop.attempts=3") for name in classes_in(jars) if CURATOR_CLASSES.search(name)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {
    "kazoo": kazoo,
    "zookeeper-client": zookeeper_client,
    "curator": curator,
}
