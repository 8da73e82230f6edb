"""The jobs of the suites for the native Go client."""

from collections.abc import Callable

from interop import programs
from interop.jobs import Job, Options

# `--runs` assumes that one run takes about 1 s. Recording a history takes longer.
RUNS_PER_HISTORY = 20
# The program on a job's PATH, whatever $HOLDFAST is outside.
ENV = {"HOLDFAST": "holdfast"}


def histories(options: Options) -> list[Job]:
    program = programs.go_tests("native_go", "./history")[0]
    seeds = range(options.seed, options.seed + max(options.runs // RUNS_PER_HISTORY, 1))
    jobs = [Job(f"seed-{seed}", [program, "-test.v", "-test.skip=Crowd", f"-seed={seed}"], 600, env=ENV) for seed in seeds]
    return [*jobs, Job("crowd", [program, "-test.v", "-test.run=Crowd"], 600, env=ENV, is_exclusive=True)]


def valkeyrie(_: Options) -> list[Job]:
    program = programs.go_tests("native_go", "./valkeyrie")[0]
    return [Job("valkeyrie", [program, "-test.v"], 600, env=ENV)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {"native-go-histories": histories, "native-go-valkeyrie": valkeyrie}
