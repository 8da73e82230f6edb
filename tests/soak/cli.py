"""Runs the checks that `.ci/run` has no time for. A result stays valid until the check's inputs change, so short runs add up.

  scripts/soak release             runs what a release still lacks: its checks, and any other check that has found a fault
  scripts/soak release 10          the same, for at most 10 minutes including builds
  scripts/soak release --status    lists what a release still lacks
  scripts/soak rotation 60         runs the other checks of correctness for 60 minutes, the least recently run first
  scripts/soak timing              measures the timing targets, which never block a release
  scripts/soak [MINUTES]           runs the missing checks of all three groups, the least recently run first
  scripts/soak upgrade 'fuzz-*'    runs these checks, even if they have passed

Time that is left after the rotation goes to new seeds. A check has not passed if it was stopped, skipped a part, or its inputs changed
while it ran. A fault counts until the check passes with the same seed on changed inputs.

Exit codes: 0 nothing found; 1 a fault, a failed build or another running soak; 2 bad usage; 3 with `release`, --status or named checks:
some have not passed; 130 interrupted.
"""

import argparse
import fnmatch
import math
import os
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from harness.checks import Failure

from soak.checks import PACKAGES, Check, Group, usual_minutes
from soak.inputs import Snapshot
from soak.record import CORRECT, Record, Result
from soak.runner import Runner
from soak.schedule import Soak, describe, missing

NOT_PASSED = 3
INTERRUPTED = 130


def parse(arguments: Sequence[str], checks: Sequence[Check], logs: Path) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="MINUTES|GROUP|CHECK", help="a time limit, groups, and names or patterns of checks")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--status", action="store_true", help="list the checks that have not passed, and run nothing")
    mode.add_argument("--list", action="store_true", help="list the checks with their results, and run nothing")
    mode.add_argument("--prepare", action="store_true", help="only install the tools and do the builds, so that later runs only test")
    parser.add_argument("--missing", action="store_true", help="of the named checks, run only those without a result on their inputs")
    parser.add_argument("--record", type=Path, default=logs / "record.jsonl", metavar="FILE", help="default: target/soak/record.jsonl")
    given = parser.parse_intermixed_args(arguments)
    given.seconds, given.groups, given.names = math.inf, set(), set()
    names = [check.name for check in checks]
    for word in given.words:
        if word.isdecimal():
            if int(word) == 0 or given.seconds < math.inf:
                parser.error("give one time limit of at least 1 minute")
            given.seconds = 60 * int(word)
        elif word in list(Group):
            given.groups.add(Group(word))
        # The name of a check that comes in parts selects all of them.
        elif matches := fnmatch.filter(names, word) or fnmatch.filter(names, f"{word}-*"):
            given.names.update(matches)
        else:
            parser.error(f"no check matches `{word}`; --list shows their names")
    return given


def select(given: argparse.Namespace, checks: Sequence[Check], record: Record, tree: Snapshot) -> list[Check]:
    def is_selected(check: Check) -> bool:
        is_blocker = Group.RELEASE in given.groups and record.fault(check.name, tree.key(check)) is not None
        return is_blocker or check.group in given.groups or check.name in given.names or not (given.groups or given.names)

    return list(filter(is_selected, checks))


def install_tools(soak: Soak) -> None:
    packages = [package for tool, package in PACKAGES.items() if not shutil.which(tool)]
    if packages and shutil.which("apt-get") and os.geteuid() == 0:
        install = f"apt-get install -y --no-install-recommends {' '.join(packages)}"
        soak.set_up("tools", f"apt-get update && DEBIAN_FRONTEND=noninteractive {install}", 600)


def work(given: argparse.Namespace, everything: Sequence[Check], soak: Soak) -> None:
    tree = Snapshot(soak.runner.root)
    checks = select(given, everything, soak.record, tree)
    due = missing(soak.record, tree, checks)
    if not given.missing:
        # Timing depends on the machine's load, so a request for it measures again.
        repeated = given.groups & {Group.TIMING}
        due += [check for check in checks if check not in due and (check.name in given.names or check.group in repeated)]
    if Group.RELEASE not in given.groups:
        due.sort(key=lambda check: soak.record.last_position(check.name))
    if due:
        install_tools(soak)
    if given.prepare:
        for check in {(check.needs_build, check.preparation): check for check in due}.values():
            soak.build(check)
        return
    soak.run_all(due)
    if given.seconds < math.inf and given.groups != {Group.RELEASE}:
        soak.repeat_searches(checks)


def report(given: argparse.Namespace, everything: Sequence[Check], record: Record, tree: Snapshot) -> int:
    """Prints the results, and returns the exit code."""
    checks, results = select(given, everything, record, tree), {}
    for check in everything:
        run = record.verdict(check.name, key := tree.key(check))
        result = results[check.name] = run.result if run else Result.NOT_RUN
        is_listed = given.list or result is Result.FOUND or (given.status and result is not Result.PASSED)
        if (check in checks and is_listed) or (Group.TIMING in given.groups and result is Result.MISSED):
            replay = "; its inputs have changed, so the next run replays it" if run and result is Result.FOUND and run.key != key else ""
            print(f"{check.name:40} {check.group:9} {describe(run) if run else result}{replay}")
    for group in Group:
        if members := [check for check in checks if check.group is group]:
            counts = Counter(results[check.name] for check in members)
            others = "".join(f", {counts[result]} {result}" for result in Result if result is not Result.PASSED and counts[result])
            left = math.ceil(usual_minutes(missing(record, tree, members)))
            estimate = f"; about {left} min left, without builds" if left else ""
            print(f"{group}: {counts[Result.PASSED]} of {len(members)} checks passed{others}{estimate}")
    if any(results[check.name] is Result.FOUND for check in checks):
        return 1
    required = [check for check in checks if check.group is not Group.TIMING] if given.status or Group.RELEASE in given.groups else []
    has_passed = all(results[check.name] in CORRECT for check in required) and all(results[name] is Result.PASSED for name in given.names)
    return 0 if has_passed or given.list else NOT_PASSED


def main(arguments: Sequence[str], checks: Sequence[Check], root: Path, logs: Path) -> int:
    given = parse(arguments, checks, logs)
    try:
        if not (given.status or given.list):
            for directory in (logs, given.record.parent):
                directory.mkdir(parents=True, exist_ok=True)
            with closing(Runner(root, logs / "lock")) as runner, ExitStack() as handlers:
                for number in (signal.SIGINT, signal.SIGTERM):
                    handlers.callback(signal.signal, number, signal.signal(number, lambda *_: runner.interrupt()))
                soak = Soak(Record(given.record), logs, runner, given.seconds)
                work(given, checks, soak)
            if runner.is_interrupted:
                print("interrupted; the results of the completed checks are kept", file=sys.stderr)
                return INTERRUPTED
            if given.prepare:
                return int(soak.has_failed_step)
        return report(given, checks, Record(given.record), Snapshot(root))
    except Failure as failure:
        print(f"error: {failure}", file=sys.stderr)
        return 1
