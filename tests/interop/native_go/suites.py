"""The jobs of the suites for the native Go client."""

from collections.abc import Callable

from interop import programs
from interop.jobs import Job, Options

# `--runs` counts runs of about a second, and a history takes longer.
RUNS_PER_HISTORY = 20
# The program on a job's PATH, whatever $HOLDFAST is outside.
ENV = {"HOLDFAST": "holdfast"}


def histories(options: Options) -> list[Job]:
    program, _ = programs.go_tests("native_go", "./history")
    seeds = range(options.seed, options.seed + max(options.runs // RUNS_PER_HISTORY, 1))
    return [Job(f"seed-{seed}", [program, "-test.v", f"-seed={seed}"], 600, env=ENV) for seed in seeds]


def valkeyrie(_: Options) -> list[Job]:
    program, _directory = programs.go_tests("native_go", "./valkeyrie")
    return [Job("valkeyrie", [program, "-test.v"], 600, env=ENV)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {"native-go-histories": histories, "native-go-valkeyrie": valkeyrie}
