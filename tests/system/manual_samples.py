"""Runs the shell, Python, Rust and Go samples of the README and the guides, and checks the output that they show.

The samples of one page and one language run in order against a new `holdfast dev` cluster, so revisions are predictable.

| Block     | Each sample is                      | Expected output                                                    |
| --------- | ----------------------------------- | ------------------------------------------------------------------ |
| `console` | a command after `$ `                | the lines below the command; `...` matches any text                |
| `sh`      | a line                              | the first line, if the command has a `# prints: TEXT` comment      |
| `python`  | the block, with `client` defined    | the comments after its `print` calls                               |
| `rust`    | the block, with `client` defined    | none; the sample makes assertions                                  |
| `go`      | the block, with `client` and `ctx`  | the comments after its `fmt.Println` calls                         |

A comment on the line before a `console` block changes the check:

- `<!-- check-manual: output varies -->` checks only the exit code.
- `<!-- check-manual: numbers vary -->` lets each number in the expected output match any number.
- `<!-- check-manual: keeps running -->` runs the command in the background, and checks its output at the end of the page.

A command that ends with `> FILE &` is a job, and the command `wait` requires that all jobs succeed.
`kill -9 PID` kills the leader, once every job has written to its file and while all of them still run.

Commands that build or install software are not run, nor are `py` blocks, which need third-party packages.
"""

import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from harness.checks import TIMEOUT_S, Failure, require, wait_until
from harness.network import free_base_port
from harness.processes import ROOT, Process, attempt, run

DEFAULT_PORT = 7400
TUTORIALS = ["README.md", "docs/getting-started.md"]
GUIDES = ["server/README.md", "clients/go/README.md", "docs/concepts.md", "docs/comparison.md"]
GUIDES += sorted(f"docs/guide/{page.name}" for page in Path(ROOT, "docs/guide").glob("*.md"))
BENCHMARK_PAGES = ["docs/benchmarks.md", "docs/benchmarking.md"]
START_CLUSTER = ("holdfast dev", "cargo run --release -- dev")
NOT_RUN = ("cargo ", "pip ", "go mod ")
READY = re.compile(r"^ready .*\n", re.MULTILINE)
JOB = re.compile(r"(?P<command>.* > (?P<file>\S+)) &\n")
BLOCK = re.compile(r"^(?:<!-- check-manual: (.*?) -->\n)?```(\w+)\n((?:.*\n)*?)```$", re.MULTILINE)

PYTHON_PRELUDE = f"from holdfast_client import Client\nclient = Client(timeout={TIMEOUT_S})\n"
RUST_ENDPOINT = 'std::env::var("HOLDFAST_ENDPOINTS")?'
RUST_MAIN = f"""
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {{
    let mut options = holdfast_client::ClientOptions::default();
    options.timeout = std::time::Duration::from_secs({TIMEOUT_S});
    #[allow(unused_variables)] // A sample of the log library needs no client.
    let client = holdfast_client::Client::connect(&[{RUST_ENDPOINT}], options)?;
    SAMPLE
    Ok(())
}}
"""
GO_MODULE = "holdfast.invalid/holdfast"
GO_ENDPOINT = 'os.Getenv("HOLDFAST_ENDPOINTS")'
# A sample imports those of these packages that it uses.
GO_PACKAGES = ["context", "errors", "fmt", "log", "os", "sync", "time", GO_MODULE]
GO_MAIN = f"""
func main() {{
    ctx := context.Background()
    client := must(holdfast.New(holdfast.Config{{Endpoints: []string{{{GO_ENDPOINT}}}}}))
    defer client.Close()
    func() {{
SAMPLE
    }}()
}}
"""
GO_DISPATCH = """package main

import "os"

func main() { map[string]func(){ARMS}[os.Args[1]]() }

func check(err error) {
    if err != nil {
        panic(err)
    }
}

func must[T any](value T, err error) T {
    check(err)
    return value
}
"""


@dataclass
class Sample:
    place: str
    language: str
    code: str
    expected: str | None = None
    keeps_running: bool = False
    numbers_vary: bool = False

    def fail(self, problem: str) -> SystemExit:
        return SystemExit(f"{self.place}: {problem}\n\n{self.code}")

    def matches(self, output: str) -> bool:
        if self.expected is None:
            return True
        pattern = ".*".join(re.escape(part) for part in self.expected.strip("\n").split("..."))
        if self.numbers_vary:
            pattern = re.sub(r"\d+", r"\\d+", pattern)
        return re.fullmatch(pattern, output.strip("\n"), re.DOTALL) is not None

    def check(self, output: str) -> None:
        if not self.matches(output):
            raise self.fail(f"the page shows\n{self.expected}\nbut the output is\n{output}")


def console_commands(text: str) -> Iterator[tuple[str, str]]:
    """Yields each command of a transcript with its output. A here-document belongs to its command."""
    for entry in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
        command = re.match(r".*<<'?(\w+)'?\n(?:.*\n)*?\1'?\n|.*\n", entry)
        assert command
        yield command[0], entry[command.end() :]


def samples(page: str) -> Iterator[Sample]:
    text = Path(ROOT, page).read_text()
    for block in BLOCK.finditer(text):
        directive, language, code = block.groups()
        line = text.count("\n", 0, block.start(3))
        place = f"{page}:{line}"
        if directive not in (None, "output varies", "numbers vary", "keeps running"):
            sys.exit(f"{place}: unknown directive `{directive}`")
        if language == "console":
            for command, output in console_commands(code):
                expected = None if directive == "output varies" else output
                yield Sample(place, "shell", command, expected, directive == "keeps running", directive == "numbers vary")
        elif language == "sh":
            for command in code.replace("\\\n", "").splitlines():
                printed = command.partition("# prints: ")[2]
                yield Sample(place, "shell", command, printed or None)
        elif language == "python":
            yield Sample(place, language, code, "\n".join(re.findall(r"^ *print\(.*\)  # (.*)$", code, re.MULTILINE)))
        elif language == "rust":
            yield Sample(place, language, code)
        elif language == "go":
            yield Sample(place, language, code, "\n".join(re.findall(r"^\t*fmt\.Println\(.*\) +// (.*)$", code, re.MULTILINE)))


def compile_rust(rust: list[Sample], directory: Path) -> Path:
    """Compiles the samples into one program, whose argument is the place of the sample to run."""
    # With these flags cargo reuses the libraries that `cargo test --workspace` has built.
    cargo = ["cargo", "build", "--workspace", "--profile", "test", "--message-format", "json-render-diagnostics"]
    cargo += ["--example", "kv", "--example", "store"]
    built = run(*cargo, cwd=ROOT, timeout_s=None)
    artifacts = [message for message in map(json.loads, built.splitlines()) if message["reason"] == "compiler-artifact"]
    libraries = {artifact["target"]["name"]: file for artifact in artifacts for file in artifact["filenames"] if file.endswith(".rlib")}
    modules, arms = "", ""
    for number, sample in enumerate(rust):
        program = sample.code if "fn main" in sample.code else RUST_MAIN.replace("SAMPLE", sample.code)
        program = program.replace("async fn main", "pub async fn main").replace(f'"127.0.0.1:{DEFAULT_PORT}"', RUST_ENDPOINT)
        modules += f"// {sample.place}\nmod sample_{number} {{\n{program}}}\n"
        arms += f'"{sample.place}" => sample_{number}::main().unwrap(),\n'
    source = directory / "samples.rs"
    source.write_text(f"{modules}fn main() {{ match &*std::env::args().nth(1).unwrap() {{\n{arms}_ => unreachable!() }} }}\n")
    rustc = ["rustc", "--edition", "2024", "-D", "warnings", "--out-dir", str(directory), str(source)]
    rustc += ["-L", f"dependency={Path(libraries['tokio']).parent}"]
    rustc += [f"--extern={name}={libraries[name]}" for name in ("engine", "holdfast_client", "tokio")]
    if subprocess.run(rustc, cwd=ROOT, check=False).returncode != 0:
        sys.exit("the Rust samples do not compile")
    return directory / "samples"


def compile_go(go: list[Sample], directory: Path) -> Path:
    """Like `compile_rust`. The program depends on the client in the way that the client's README shows."""
    module = directory / "go"
    module.mkdir()
    arms = ""
    for number, sample in enumerate(go):
        _, is_program, rest = sample.code.partition("func main")
        body = is_program + rest if is_program else GO_MAIN.replace("SAMPLE", sample.code)
        body = body.replace("func main", f"func sample{number}").replace(f'"127.0.0.1:{DEFAULT_PORT}"', GO_ENDPOINT)
        imports = "".join(f'import "{path}"\n' for path in GO_PACKAGES if re.search(rf"\b{path.rpartition('/')[2]}\.[A-Z]", body))
        (module / f"sample{number}.go").write_text(f"// {sample.place}\npackage main\n{imports}{body}")
        arms += f'"{sample.place}": sample{number},'
    (module / "main.go").write_text(GO_DISPATCH.replace("ARMS", arms))
    run("go", "mod", "init", "samples", cwd=module)
    run("go", "mod", "edit", "-require", f"{GO_MODULE}@v0.0.0", "-replace", f"{GO_MODULE}={ROOT}/clients/go", cwd=module)
    run("go", "build", "-o", "samples", cwd=module, timeout_s=None)
    return module / "samples"


class Background(Process):
    """A shell command that runs until the end of its page."""

    def __init__(self, command: str, environment: dict[str, str], stack: ExitStack) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        super().__init__("command", "bash", "-c", f"exec {command}", directory=directory, cwd=None, env=environment, stderr=None)
        stack.callback(self.wait)
        stack.callback(self.terminate)

    def wait_for(self, is_complete: Callable[[str], object]) -> str:
        """Returns the output when it is complete, when the command exits, or after the timeout."""
        with suppress(Failure):
            wait_until("the output is complete", lambda: self.poll() is not None or is_complete(self.output()))
        return self.output()


class Job(Process):
    """A pipeline that the reader starts with `&`. It writes to a file, and exits without a signal."""

    def __init__(self, command: str, file: Path, environment: dict[str, str], stack: ExitStack) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shell = ["bash", "-o", "pipefail", "-c", command]
        super().__init__(f"job for {file}", *shell, directory=directory, cwd=None, env=environment, start_new_session=True)
        self.file = file
        stack.callback(self.kill_pipeline)

    def require_progress(self) -> None:
        """Waits for the job's first output, and requires that the job still runs."""
        wait_until(f"{self.file} has content", lambda: self.poll() is not None or (self.file.exists() and self.file.stat().st_size > 0))
        self.require_running()

    def finish(self) -> None:
        wait_until(f"the {self.name} ends", lambda: self.poll() is not None)
        require(self.returncode == 0, f"the {self.name} exited with {self.returncode}:\n{self.output()}")

    def kill_pipeline(self) -> None:
        if self.poll() is None:
            os.killpg(self.pid, signal.SIGKILL)
            self.wait()


class Cluster:
    """A `holdfast dev` cluster on free ports, which the samples reach in place of the default ports."""

    def __init__(self, nodes: int, stack: ExitStack) -> None:
        base = free_base_port()
        self.addresses = {f"127.0.0.1:{DEFAULT_PORT + node}": f"127.0.0.1:{base + node}" for node in range(nodes)}
        self.environment = dict(os.environ)
        command = f"holdfast dev --nodes {nodes} --base-port {base} 2>&1"
        self.dev = Background(command, {**self.environment, "HOLDFAST_SLOT_BYTES": "8MiB"}, stack)
        if not (ready := READY.search(self.dev.wait_for(READY.search))):
            sys.exit(f"`{command}` did not become ready:\n{self.dev.output()}")
        self.ready_line = ready[0]
        self.environment["HOLDFAST_ENDPOINTS"] = ",".join(self.addresses.values())
        self.environment["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), f"{ROOT}/clients/python"]))

    def localize(self, text: str) -> str:
        for default, actual in self.addresses.items():
            text = text.replace(default, actual)
        return text

    def run(self, sample: Sample, command: list[str]) -> str:
        done = attempt(*command, env=self.environment)
        if done.returncode != 0:
            raise sample.fail(f"exit code {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def kill_leader(self, sample: Sample) -> None:
        nodes = json.loads(self.run(sample, ["holdfast", "status", "-o", "json"]))
        address = next(node["address"] for node in nodes if node.get("role") == "leader")
        children = " ".join(file.read_text() for file in Path(f"/proc/{self.dev.pid}/task").glob("*/children")).split()
        leader = next(pid for pid in children if address in Path(f"/proc/{pid}/cmdline").read_text().split("\0"))
        os.kill(int(leader), signal.SIGKILL)


def run_in_order(sequence: list[Sample], nodes: int, programs: dict[str, Path]) -> None:
    with ExitStack() as stack:
        cluster = Cluster(nodes, stack)
        running: list[tuple[Sample, Background]] = []
        jobs: list[Job] = []
        for sample in sequence:
            code = cluster.localize(sample.code)
            sample.expected = sample.expected and cluster.localize(sample.expected)
            if sample.language in programs:
                sample.check(cluster.run(sample, [str(programs[sample.language]), sample.place]))
            elif sample.language == "python":
                sample.check(cluster.run(sample, [sys.executable, "-B", "-c", f"{PYTHON_PRELUDE}{code}client.close()"]))
            elif code.startswith(START_CLUSTER):
                sample.check(cluster.ready_line)
            elif started := JOB.fullmatch(code):
                jobs.append(Job(started["command"], Path(started["file"]), cluster.environment, stack))
            elif code == "wait\n":
                while jobs:
                    jobs.pop(0).finish()
            elif code.startswith("kill -9 "):
                for job in jobs:
                    job.require_progress()
                cluster.kill_leader(sample)
            elif sample.keeps_running:
                command = Background(code, cluster.environment, stack)
                running.append((sample, command))
                # The current keys must be printed before the next sample changes them.
                if "--now" in code:
                    command.wait_for(lambda output: "\n" in output)
            else:
                sample.check(cluster.run(sample, ["bash", "-c", code]))
        for sample, command in running:
            sample.check(command.wait_for(sample.matches))


def check_samples(languages: list[str]) -> int:
    """Returns the number of samples that ran. `holdfast` must be on the PATH."""
    pages = {
        page: [sample for sample in samples(page) if sample.code.startswith(START_CLUSTER) or not sample.code.startswith(NOT_RUN)]
        for page in TUTORIALS + GUIDES
    }
    count = 0
    with tempfile.TemporaryDirectory() as work:
        programs = {
            language: build([sample for found in pages.values() for sample in found if sample.language == language], Path(work))
            for language, build in {"rust": compile_rust, "go": compile_go}.items()
            if language in languages
        }
        for page, found in pages.items():
            if not found:
                sys.exit(f"{page}: no samples found")
            for language in languages:
                if sequence := [sample for sample in found if sample.language == language]:
                    run_in_order(sequence, 3 if page in TUTORIALS else 1, programs)
                    print(f"{page}: {len(sequence)} {language} samples", flush=True)
                    count += len(sequence)
    return count


def check_benchmark_commands(program: str) -> int:
    """Checks that the load generator accepts the documented commands, which take too long to run. Returns their number."""
    text = "".join(Path(ROOT, page).read_text() for page in BENCHMARK_PAGES).replace("\\\n", "")
    commands = re.findall(r"(?:^|`)(?:sudo )?holdfast-bench ([^`\n]+)", text, re.MULTILINE)
    existing = {"--holdfast": program, "--etcd": program, "--etcd-client": program, "--svg": "plot.svg", "--svg-dir": "."}
    for command in commands:
        # Programs and output directories are checked for existence, so they are replaced with ones that exist.
        arguments = shlex.split(command)
        arguments[1:] = (existing.get(flag, argument) for flag, argument in itertools.pairwise(arguments))
        run(program, *arguments, "--help")
    return len(commands)
