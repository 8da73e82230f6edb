"""Runs the client conformance scenarios against real nodes, with every driver."""

import argparse
import asyncio
import json
import logging
import os
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

from clusters import HOST, TARGET, Failure, clear_settings, name_resolver, new_cluster, use_batch_scheduling
from driver import Driver, Json
from proxy import Proxy
from scenario import CONGESTED_REQUESTS_MAX, Run
from users import ADMINISTRATOR, secure

HERE = Path(__file__).resolve().parent
GO_DRIVER = TARGET / "go-conformance-driver"
SHARED_RUNS_MAX = 8
PRIVATE_RUNS_MAX = 4
"""How many scenarios each driver runs at once on the shared cluster, and on private clusters."""
STALL_SECONDS = 0.3
"""After a pause this long, a correct client may give up a healthy connection or miss a deadline."""
ATTEMPTS_MAX = 5


class Suite:
    """The resources that all runs share: one three-node cluster, one node with users, and the proxy's certificate."""

    def __init__(self, program: str, is_verbose: bool) -> None:
        self.shared = new_cluster(program, 3)
        self.secured = new_cluster(program, 1)
        self._securing: asyncio.Future[int] | None = None
        self._program = program
        self._directory = directory = self.shared.directory
        self._is_verbose = is_verbose
        self._leader: asyncio.Future[int] | None = None
        self._resolver = name_resolver(directory)
        for kind in (["ca"], ["node", HOST]):
            subprocess.run([program, "cert", *kind, "--dir", directory], check=True, capture_output=True)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(directory / f"{HOST}.crt", directory / f"{HOST}.key")

    async def run_driver(self, name: str, command: list[str], scenarios: list[Json]) -> int:
        """Returns the number of failed scenarios."""
        driver = await Driver.start(name, [*self._resolver, *command])
        features = {*driver.features, *(["names"] if self._resolver else [])}
        scenarios = [scenario for scenario in scenarios if set(scenario.get("requires", [])) <= features]
        scenarios += [congested(scenario) for scenario in scenarios if scenario.get("also_congested")]
        shared, private = asyncio.Semaphore(SHARED_RUNS_MAX), asyncio.Semaphore(PRIVATE_RUNS_MAX)

        async def run(scenario: Json) -> bool:
            async with private if "cluster" in scenario else shared:
                return await self._passes(driver, scenario)

        try:
            passed = sum(await asyncio.gather(*(run(scenario) for scenario in scenarios if not scenario.get("alone"))))
            passed += sum([await run(scenario) for scenario in scenarios if scenario.get("alone")])
        finally:
            await driver.stop()
        print(f"{name}: {passed} of {len(scenarios)} scenarios passed", flush=True)
        return len(scenarios) - passed

    async def _passes(self, driver: Driver, scenario: Json) -> bool:
        title = f"{driver.name}: {scenario['name']}"
        for attempt in range(1, ATTEMPTS_MAX + 1):
            began = time.monotonic()
            try:
                failure, stall = await self._attempt(driver, scenario)
            except Exception:  # noqa: BLE001 - reported as the failure
                # A node did not start, or the scenario is malformed. The other runs must still stop their nodes.
                failure, stall = Failure(traceback.format_exc()), 0.0
            if failure is None:
                if self._is_verbose:
                    print(f"ok {title} ({time.monotonic() - began:.1f} s)", flush=True)
                return True
            if stall < STALL_SECONDS or attempt == ATTEMPTS_MAX:
                break
            print(f"repeating {title}: the machine stalled for {stall:.1f} s\n  {failure}", flush=True)
            self._leader = None
        print(f"FAILED {title}\n  {failure}", flush=True)
        return False

    async def _attempt(self, driver: Driver, scenario: Json) -> tuple[Failure | None, float]:
        """Returns the failure, if any, and the longest stall of a node, the driver or the runner in seconds."""
        async with AsyncExitStack() as cleanup:
            if "cluster" in scenario:
                cluster = new_cluster(self._program, **scenario["cluster"])
                cleanup.push_async_callback(asyncio.to_thread, cluster.destroy)
                leader = await asyncio.to_thread(cluster.launch)
            elif scenario.get("secured"):
                self._securing = self._securing or asyncio.ensure_future(asyncio.to_thread(secure, self.secured))
                cluster, leader = self.secured, await self._securing
            else:
                self._leader = self._leader or asyncio.ensure_future(asyncio.to_thread(self.shared.leader))
                cluster, leader = self.shared, await self._leader
            options = dict(scenario.get("client", {}))
            is_tls = options.pop("tls", False)
            if is_tls:
                options["cacert"] = str(self._directory / "ca.crt")
            faulty, healthy = Proxy(cluster.addresses(), self._tls if is_tls else None), Proxy(cluster.addresses())
            faulty.inflight_requests_max = scenario.get("inflight_requests_max")
            cleanup.callback(faulty.close)
            cleanup.callback(healthy.close)
            run, began, failure = Run(driver, cluster, leader, faulty, "congested" in scenario), time.monotonic(), None
            await faulty.open(scenario.get("advertise", "direct"), *run.role("follower"))
            await healthy.open()
            login = ADMINISTRATOR if scenario.get("secured") else {}
            try:
                await run.connect("client", faulty, {**login, **options})
                await run.connect("other", healthy, {**login, "endpoints": "all" if "cluster" in scenario else "leader"})
                await run.steps(scenario["steps"])
            except Failure as error:
                failure = error
            faulty.heal()
            await run.close()
            return failure, max(driver.delay_max(began), faulty.latency_max(), healthy.latency_max())


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filter", nargs="*", help="run only the scenarios whose names contain one of these")
    parser.add_argument("--holdfast", default=os.environ.get("HOLDFAST") or str(TARGET / "debug" / "holdfast"), help="the server binary")
    parser.add_argument(
        "--driver", action="append", metavar="NAME[=COMMAND]", help="rust, go, threads, asyncio, or your own; default: all four"
    )
    parser.add_argument("--python-package", default=str(HERE.parent / "python"), metavar="DIR", help="where holdfast_client is")
    parser.add_argument("-v", "--verbose", action="store_true", help="also list the scenarios that pass")
    return parser.parse_args()


def build_go_driver() -> None:
    """Builds with the race detector, because the Go client's own tests have no failovers. The detector needs cgo."""
    build = ["go", "build", "-race", "-buildvcs=false", "-o", str(GO_DRIVER.resolve()), "./internal/conformance"]
    environment = {**os.environ, "CGO_ENABLED": "1", "CC": "cc"}
    if not shutil.which("go") or subprocess.run(build, cwd=HERE.parent / "go", env=environment, check=False).returncode != 0:
        sys.exit("cannot build the Go driver: install Go 1.27 or later and a C compiler, or choose other drivers with --driver")


def driver_commands(selected: list[str] | None) -> dict[str, list[str]]:
    known = {mode: [sys.executable, str(HERE / "python_driver.py"), mode] for mode in ("threads", "asyncio")}
    known["rust"] = [str(TARGET / "debug" / "examples" / "conformance_driver")]
    known["go"] = ["env", "GORACE=halt_on_error=1", str(GO_DRIVER)]
    commands = {}
    for name, _, command in (text.partition("=") for text in selected or known):
        if not command and name not in known:
            sys.exit(f"unknown driver {name}: use one of {', '.join(known)}, or NAME=COMMAND")
        if not command and name == "go":
            build_go_driver()
        commands[name] = shlex.split(command) or known[name]
    return commands


def congested(scenario: Json) -> Json:
    """The copy of a scenario in which each call waits behind a backlog."""
    return {**scenario, "congested": True, "inflight_requests_max": CONGESTED_REQUESTS_MAX, "name": f"{scenario['name']} (congested)"}


async def main() -> int:
    arguments = parse_arguments()
    commands = driver_commands(arguments.driver)
    for program in (arguments.holdfast, *(command[0] for command in commands.values())):
        if os.sep in program and not os.path.exists(program):
            sys.exit(f"{program} does not exist: build it with `cargo test --workspace --no-run`")
    scenarios = [scenario for path in sorted(HERE.glob("scenarios/*.json")) for scenario in json.loads(path.read_bytes())]
    scenarios = [scenario for scenario in scenarios if any(part in scenario["name"] for part in arguments.filter or [""])]
    if not scenarios:
        sys.exit("no scenario matches the filter")
    # The slowest scenarios start first.
    scenarios.sort(key=lambda scenario: -sum(step.get("seconds", 0) for step in scenario["steps"]))

    clear_settings()
    os.environ["PYTHONPATH"] = arguments.python_package
    # asyncio logs each rejected TLS handshake and each write to a reset connection.
    logging.getLogger("asyncio").addFilter(lambda record: not any(word in record.getMessage() for word in ("SSL", "socket.send()")))
    task = asyncio.current_task()
    assert task
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    asyncio.get_running_loop().set_default_executor(
        ThreadPoolExecutor(len(commands) * PRIVATE_RUNS_MAX + 2, initializer=use_batch_scheduling)
    )

    suite = Suite(arguments.holdfast, arguments.verbose)
    try:
        await asyncio.to_thread(suite.shared.launch)
        failed = await asyncio.gather(*(suite.run_driver(name, command, scenarios) for name, command in commands.items()))
    finally:
        suite.shared.destroy()
        suite.secured.destroy()
    return 1 if any(failed) else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
