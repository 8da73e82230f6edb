"""The suite of the standby drill."""

from collections.abc import Callable

from harness import tools

from interop import programs
from interop.jobs import Job, Options, script


def standby(options: Options) -> list[Job]:
    driver = options.driver or tools.cargo_executables("build", "--package=holdfast-client", "--example=conformance_driver")[0]
    return [Job("standby", script("standby.drill", tools.conda(programs.KUBERNETES), driver), 1800)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {"standby": standby}
