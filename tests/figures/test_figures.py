"""Tests of the stored results and of the generated text, with shell commands as benchmarks."""

import dataclasses
import os
import runpy
import shlex
import sys
import tempfile
import unittest
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, TextIO
from unittest.mock import MagicMock, Mock, patch
from xml.etree import ElementTree

from harness.processes import ROOT
from harness.servers import Servers
from logs import brokers, kafka_port, kafka_transactions
from logs.setup import Setup

from figures import blocks, charts, documents, kafka_client, log_headline, programs, wal
from figures.charts import Bar
from figures.commands import (
    COMMANDS,
    DEGRADED,
    KAFKA,
    KAFKA_CLIENT,
    KAFKA_TRANSACTIONS,
    KUBERNETES,
    LIBRARIES,
    RAW,
    RESTARTS,
    SCALE,
    WAL,
    Command,
    schedule,
)
from figures.documents import PAGE, README
from figures.markdown import BLOCK, listed, number, ranged, replace_blocks, shell
from figures.results import Results, Unusable

SETUP = ["commit", "cores", "processor", "memory", "linux", "file_system", "etcd", "zookeeper", "kafka", "raft-engine", "okaywal"]


class WithResults(unittest.TestCase):
    def setUp(self) -> None:
        self.results = Results(Path(self.enterContext(tempfile.TemporaryDirectory())))

    def store(self, command: Command, *reports: object) -> None:
        for run, report in enumerate(reports, 1):
            self.results.write(f"{command.name}.{run}", {"line": command.line, "report": report})


class StoredResults(WithResults):
    def measure(self, script: str, is_judged: bool = False) -> bool:
        return self.results.measure(Command("name", shlex.join(["sh", "-c", script]), 60, is_judged=is_judged), 1, os.environ)

    def test_result_is_measured_again_but_still_published_after_its_command_changes(self) -> None:
        command, changed = Command("name", "echo 1", 60), Command("name", "echo 2", 60)
        self.results.measure(command, 1, os.environ)
        resumed = Results(self.results.directory)
        self.assertEqual([resumed.has(command, 1), resumed.has(command, 2), resumed.has(changed, 1)], [True, False, False])
        self.assertEqual(resumed.runs(changed), [{"line": "echo 1", "report": 1}])

    def test_failed_command_loses_its_earlier_result(self) -> None:
        self.assertTrue(self.measure("echo 1"))
        self.assertFalse(self.measure("echo 2; exit 1"))
        self.assertIsNone(self.results.read("name.1"))

    def test_missed_target_is_a_result_but_an_error_is_not(self) -> None:
        self.assertTrue(self.measure("echo 1; exit 1", is_judged=True))
        self.assertFalse(self.measure("exit 1", is_judged=True))
        self.assertFalse(self.measure("echo 1; exit 2", is_judged=True))

    def test_missing_program_and_hung_command_fail_with_a_reason(self) -> None:
        for line, reason in {"./absent": "No such file", "sleep 600": "did not finish"}.items():
            command = Command("name", line, seconds=0)
            self.assertFalse(self.results.measure(command, 1, os.environ))
            self.assertIn(reason, self.results.log(command, 1).read_text())

    def test_results_of_two_machines_are_not_mixed(self) -> None:
        setup = dict.fromkeys(SETUP, "old")
        self.results.require_setup(setup)
        self.measure("echo 1")
        for name in SETUP:
            with self.assertRaisesRegex(Unusable, f"{name} was old, now new"):
                self.results.require_setup(setup | {name: "new"})

    def test_uncommitted_sources_are_not_measured(self) -> None:
        with patch("harness.tools.output", return_value=" M engine/src/log.rs\n"), self.assertRaisesRegex(SystemExit, "uncommitted"):
            programs.describe_setup(self.results.directory)

    def test_results_of_two_commits_are_not_mixed(self) -> None:
        self.results.require_setup({"commit": "a", "cores": "2"})
        self.measure("echo 1")
        self.results.require_setup({"commit": "a", "cores": "2"})
        with self.assertRaisesRegex(Unusable, r"\(commit was a, now b\)"):
            self.results.require_setup({"commit": "b", "cores": "2"})
        self.results.discard([Command("name", "", 0)])
        self.results.require_setup({"commit": "b", "cores": "2"})

    def test_runs_of_a_section_alternate(self) -> None:
        runs = schedule([Command("a", "", 0, runs=2), Command("b", "", 0, runs=2), Command("c", "", 0)])
        self.assertEqual([f"{command.name}{run}" for command, run in runs], ["a1", "b1", "c1", "a2", "b2"])

    def test_every_kubernetes_size_has_three_runs_that_alternate_between_the_systems(self) -> None:
        self.assertEqual([command for command, _ in schedule(COMMANDS["kubernetes"])], KUBERNETES * 3)
        self.assertEqual([command.name.split("-")[1] for command in KUBERNETES[:4]], ["holdfast", "etcd"] * 2)


class Script(WithResults):
    def setUp(self) -> None:
        super().setUp()
        with patch("sys.path", list(sys.path)):
            self.script = runpy.run_path(str(ROOT / "scripts/figures"))
        self.results.require_setup({"commit": "a"})
        self.store(WAL, {})
        self.store(KAFKA, {})
        self.enterContext(patch.object(programs, "prepare", side_effect=AssertionError("nothing may be built")))
        self.enterContext(patch.object(documents, "publish", side_effect=AssertionError("nothing may be published")))

    def test_help_and_guide_state_the_expected_duration(self) -> None:
        minutes = sum(command.runs * command.seconds for commands in COMMANDS.values() for command in commands) / 60
        for text in (self.script["__doc__"], (ROOT / "docs/benchmarking.md").read_text()):
            self.assertIn(f"about {5 * round(minutes / 5)} minutes", text)

    def test_incomplete_results_are_not_published(self) -> None:
        with self.assertRaisesRegex(Unusable, "libraries, raw, .* lack results"):
            self.script["publish"](self.results, allow_missing=False)

    def test_section_of_another_commit_is_refused_before_any_result_is_discarded(self) -> None:
        self.enterContext(patch.object(programs, "describe_setup", return_value={"commit": "b"}))
        for section, again in (("scale", False), ("logs", True)):
            with self.assertRaisesRegex(Unusable, "commit was a, now b"):
                self.script["measure"]([section], self.results, again)
        self.assertTrue(self.results.has(KAFKA, 1))


class KafkaClient(WithResults):
    """Runs the real commands and scenarios with mocks as servers and as the Java client. Both systems are equally fast."""

    def setUp(self) -> None:
        super().setUp()
        with patch("sys.path", list(sys.path)):
            self.script = runpy.run_path(str(ROOT / "scripts/check-logs"))
        (self.results.directory / "bin").mkdir()
        (self.results.directory / "bin/holdfast").touch()
        self.answers: dict[object, object] = {"committed": {"0": 10}}
        self.calls: list[tuple[object, ...]] = []
        servers = MagicMock(directory=self.results.directory, **{"port.return_value": 0})
        self.brokers = self.enterContext(patch.object(brokers, "Brokers"))
        self.enterContext(patch.object(Setup, "cluster"))
        self.enterContext(patch.multiple(brokers, download=str, started=lambda _: nullcontext(servers), loading=self.loading))
        cpu_seconds = Mock(side_effect=range(10_000))
        self.enterContext(patch.multiple(kafka_port, cpu_seconds=cpu_seconds, resident_mib=lambda _: 1, KILL_AFTER_S=0))
        self.enterContext(patch.object(kafka_transactions, "cpu_seconds", cpu_seconds))
        for name in ("os.sync", "signal.signal"):
            self.enterContext(patch(name))
        self.enterContext(patch.dict(os.environ))
        self.enterContext(patch("figures.results.execute", self.execute))

    @contextmanager
    def loading(self, _class_path: str, _servers: Servers, _message_bytes: int) -> Iterator[Mock]:
        def call(*words: object) -> object:
            self.calls.append(words)
            report = {"messages_per_s": 7, "transactions_per_s": 5, "messages": {"0": 10}, "pause_s": 1, "port": 1}
            return self.answers.get(words[0], report)

        yield Mock(call=call)

    def execute(self, words: list[str], _timeout_s: float, stdout: TextIO, stderr: TextIO, **_: object) -> int:
        with patch("sys.argv", words[1:]), redirect_stdout(stdout), redirect_stderr(stderr):
            code: int = self.script["main"]()
        stdout.flush()
        return code

    def test_every_row_has_its_rounds_although_holdfast_misses_the_targets(self) -> None:
        for command in (KAFKA_CLIENT, KAFKA_TRANSACTIONS):
            self.assertTrue(self.results.measure(command, 1, {}))
            self.assertIn("FAILED", self.results.log(command, 1).read_text())
        expected = {figure: [5, 5, 5 if "appends" in figure else 0] for figure in kafka_client.ROWS | kafka_client.TRANSACTION_ROWS}
        counts = {figure: [len(side) for side in kafka_client.rounds(self.results, figure)] for figure in expected}
        self.assertEqual(counts, expected | {"memory of a node": [1, 1, 0]})
        self.assertIn("Kafka reached 5, 5 and 5 transactions/s", kafka_client.transactions(self.results))

    def test_scenario_that_loses_messages_has_no_result(self) -> None:
        self.answers["committed"] = {"0": 9}
        self.assertFalse(self.results.measure(KAFKA_TRANSACTIONS, 1, {}))
        self.assertIn("a consumer read", self.results.log(KAFKA_TRANSACTIONS, 1).read_text())

    def test_kafka_gets_five_minutes_of_warm_up_and_a_short_retry_interval(self) -> None:
        self.results.measure(KAFKA_TRANSACTIONS, 1, {})
        self.assertEqual(self.brokers.call_args.args[2], {"add.partitions.to.txn.retry.backoff.ms": "1"})
        passes = [words for words in self.calls if words[:3] == ("transact", "transactions", 25_000)]
        self.assertEqual(len(passes), 12 + 2)

    def test_kafka_with_a_sync_gets_a_full_round_of_the_largest_batches(self) -> None:
        self.results.measure(KAFKA_CLIENT, 1, {})
        rounds = {words[2:4] for words in self.calls if words[:2] == ("spread", "synced1")}
        self.assertEqual(rounds, {(500_001, 1_000_000), (10_001, 16 << 10)})

    def test_scenario_without_recorded_rounds_refuses_json(self) -> None:
        with self.assertRaisesRegex(SystemExit, "2"):
            self.results.measure(dataclasses.replace(KAFKA_CLIENT, line="scripts/check-logs idle"), 1, {})
        self.assertIn("--json supports only", self.results.log(KAFKA_CLIENT, 1).read_text())


def samples(*rates: float, errors: int = 0) -> dict[str, Any]:
    return {"errors": errors, "rounds": [{"ops_per_s": rate, "p99_us": 2500 if rate else None} for rate in rates]}


def simulated(system: str, nodes: int, holds: bool, **changes: int) -> object:
    """The report of one run of `holdfast-bench kubernetes`."""
    figures = {"writes_per_s": 5, "write_p99_us": 1000, "event_p99_us": 2000, "progress_p99_us": 3000, "compactions": 1}
    return {"systems": [{"system": system, "runs": [{"nodes": nodes, "holds": holds, "errors": [], **figures, **changes}]}]}


class Publishing(WithResults):
    def setUp(self) -> None:
        super().setUp()
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.root / "docs/plots").mkdir(parents=True)
        for name in (PAGE, README):
            (self.root / name).write_text((ROOT / name).read_text())
        self.results.require_setup(dict.fromkeys(SETUP, "x"))

    def publish(self) -> str:
        documents.publish(self.results, self.root)
        for plot in self.root.glob("docs/plots/*"):
            ElementTree.parse(plot)
        return (self.root / PAGE).read_text()

    def test_documents_have_exactly_the_generated_blocks_and_plots(self) -> None:
        self.assertEqual(BLOCK.findall(self.publish()), ["setup", *COMMANDS])
        self.assertCountEqual(BLOCK.findall((ROOT / README).read_text()), documents.HEADLINES)
        self.assertCountEqual(os.listdir(self.root / "docs/plots"), os.listdir(ROOT / "docs/plots"))
        self.assertCountEqual(programs.NEEDS, COMMANDS)

    def test_fault_in_one_section_changes_no_file(self) -> None:
        with patch.dict(documents.HEADLINES, logs=Mock(side_effect=KeyError)), self.assertRaises(KeyError):
            self.publish()
        self.assertEqual([(self.root / PAGE).read_text(), os.listdir(self.root / "docs/plots")], [(ROOT / PAGE).read_text(), []])

    def test_directory_without_results_is_not_published(self) -> None:
        with self.assertRaisesRegex(Unusable, "has no results"):
            documents.publish(Results(self.root), self.root)

    def test_document_that_lacks_a_block_is_refused(self) -> None:
        (self.root / README).write_text((ROOT / README).read_text().replace("figures:logs", "figures:other"))
        with self.assertRaisesRegex(Unusable, "README.md lacks the blocks logs"):
            self.publish()

    def test_page_shows_the_commands_that_ran(self) -> None:
        self.store(dataclasses.replace(SCALE["nodes"], line="older flags"), {"rows": []}, {"rows": []})
        self.assertIn("```sh\n# 2 times, in turn:\nolder flags\n```", self.publish())

    def test_costs_of_the_logs_are_published_in_their_units(self) -> None:
        rows = [("one writer", "Wal", {"entries_per_s": 5000, "p99_us": 2000}), ("space", "okaywal", {"new_bytes": 3 << 20})]
        self.store(WAL, {"rows": [{"workload": workload, "system": system, "rounds": [figures]} for workload, system, figures in rows]})
        lines = wal.block(self.results).splitlines()
        self.assertIn("| holdfast, Wal | 5,000 | – | – |", lines)
        self.assertIn("| holdfast, Wal | 2 | – | – |", lines)
        self.assertIn("| Disk space of a new log with one entry, in MiB | – | – | 3 |", lines)

    def test_headline_has_the_medians_of_the_log_table(self) -> None:
        self.store(KAFKA, {"appends, Rust": [9, 7, 8], "appends, Kafka without a sync": [6], "appends, Kafka with a sync": [3]})
        self.assertIn("| Appends/s | 8 [7–9] | 6 | 3 |", self.publish())
        self.assertRegex(log_headline.block(self.results), "stored 8 durable .* 6 without .* 3 with")

    def test_headline_leads_with_kafkas_client(self) -> None:
        rates = {"appends with the default batch size": ([6, 4, 5], [2], [1]), "appends to 1 partitions": ([9], [8], [7])}
        self.store(
            KAFKA_CLIENT, {f"{name}, {side}": it for name, row in rates.items() for side, it in zip(kafka_client.SIDES, row, strict=True)}
        )
        self.publish()
        expected = r"Java client.*\n.*\n\| Producer's defaults \| 5 \| 2 \| 1 \|\n.*batch size \| 9 \| 8 \| 7 \|\n\n.*Rust client.*\n<!--"
        self.assertRegex((self.root / README).read_text(), expected)

    def test_headline_names_a_row_unless_holdfast_wins_it_beyond_the_noise(self) -> None:
        ahead, noise = "Kafka was ahead in ", "The two systems were within the noise of each other in "
        reads, start = "reads/s with the Java client", "time from the start to the first acknowledged message"
        cases = [
            ("reads", [5, 6], [3, 4], ""),
            ("reads", [3], [4], f"{ahead}{reads} (4 against 3)."),
            ("reads", [1, 3, 9], [4], f"{ahead}{reads} (4 against 3)."),
            ("reads", [3, 5, 6], [4], f"{noise}{reads}."),
            ("reads", [102], [101], f"{noise}{reads}."),
            ("reads", [101], [102], f"{noise}{reads}."),
            ("reads", [], [4], ""),
            ("reads", [4], [], ""),
            ("start", [3], [4], ""),
            ("start", [4], [3], f"{ahead}{start} (3 s against 4 s)."),
        ]
        for figure, holdfast, kafka, expected in cases:
            with self.subTest(figure=figure, holdfast=holdfast, kafka=kafka):
                self.store(KAFKA_CLIENT, {f"{figure}, holdfast": holdfast, f"{figure}, Kafka": kafka})
                self.assertEqual(log_headline.not_won(self.results), expected)

    def test_headline_names_the_losses_of_every_table_against_kafkas_best_column(self) -> None:
        self.store(KAFKA, {"tail p99, holdfast": [2], "tail p99, Kafka without a sync": [3], "tail p99, Kafka with a sync": [1]})
        self.store(KAFKA_TRANSACTIONS, {"transactions of one producer, holdfast": [5], "transactions of one producer, Kafka": [6]})
        expected = "ahead in transactions/s of one producer (6 against 5) and p99 latency to a reader (1 ms against 2 ms)."
        self.assertIn(expected, log_headline.block(self.results))

    def test_name_of_a_row_stays_one_item_of_the_headlines_list(self) -> None:
        # The comma in "Reads/s, cold cache" made two rows of one.
        self.store(KAFKA, {"cold reads, holdfast": [1], "cold reads, Kafka": [2]})
        self.assertEqual(log_headline.not_won(self.results), "Kafka was ahead in cold-cache reads/s with the Rust client (2 against 1).")

    def test_every_row_is_either_a_rate_or_a_cost_with_a_unit(self) -> None:
        for label, _ in log_headline.rows(self.results):
            self.assertNotEqual("/s" in label, ", in " in label, label)

    def test_kafka_client_has_medians_and_ranges_in_the_columns_of_their_systems(self) -> None:
        self.store(KAFKA_CLIENT, {"reads, holdfast": [1, 3, 2], "reads, Kafka": [9, 8, 4], "start, Kafka with a sync": [6]})
        self.store(KAFKA_TRANSACTIONS, {"transactions of one producer, Kafka": [5], "warm-up of eight producers, Kafka": [1, 2, 3, 4]})
        page = self.publish()
        for text in ["| Reads/s | 2 [1–3] | 8 [4–9] | – |", "in s | – | – | 6 |", "of one producer | – | 5 |\n", "reached 2, 3 and 4 "]:
            self.assertIn(text, page)

    def test_libraries_and_raw_connections_have_their_own_rows(self) -> None:
        for command, row in {LIBRARIES: samples(1234, 987, 1560), RAW: samples(0, errors=7)}.items():
            self.store(command, {"rows": [{"name": "etcd", "work": "put:1x1", **row}], "disk_writes_per_s": [1]})
        page = self.publish()
        for text in ["| etcd, etcd's Go client | 1,200 [990–1,600] |", "| etcd, etcd's Go client | 2.5 |", "| etcd | 0 |", "7 (etcd: Puts"]:
            self.assertIn(text, page)

    def test_pause_is_the_median_of_the_slowest_api_in_the_completed_rounds(self) -> None:
        def report(*pauses_ms: int) -> object:
            apis = [{"pause_ms": pause, "resume_ms": None, "lost_sessions": 1} for pause in pauses_ms]
            return {"runs": [{"condition": "leader-crash", "system": "holdfast", "apis": apis, "error": None if apis else "no leader"}]}

        self.store(DEGRADED[0], report(10, 100), report(300, 20), report())
        self.assertIn("| The leader crashes | 0.2 [0.1–0.3] | – | – |", self.publish())
        self.assertEqual(blocks.warnings(self.results), ["leader-crash on holdfast lacks a round: no leader"])

    def test_kubernetes_headline_judges_by_the_majority_and_names_the_missed_sizes(self) -> None:
        holds = {
            "holdfast": {1: [False, False, True], 2: [False, True, True], 3: [True, False, False], 4: [False] * 3},
            "etcd": {2: [False] * 3, 1: [True, False]},
        }
        runs = (simulated(name, nodes, is_met) for name, sizes in holds.items() for nodes, all_met in sizes.items() for is_met in all_met)
        self.store(KUBERNETES[0], *runs)
        expected = "holdfast met .* 2 nodes but not with 1 or 3, and etcd missed them with 1 nodes"
        self.assertRegex(blocks.kubernetes_headline(self.results), expected)

    def test_kubernetes_row_has_the_medians_of_its_runs(self) -> None:
        self.store(KUBERNETES[1], *(simulated("etcd", 9, p99 < 100, write_p99_us=p99 * 1000) for p99 in (210, 10, 12)))
        self.store(KUBERNETES[3], simulated("etcd", 20, False))
        self.assertIn("| etcd | 9 | 5 | 12 [10–210] | 2 | 3 | Met in 2 of 3 runs |\n| etcd | 20 |", self.publish())

    def test_kubernetes_latency_without_samples_is_not_shown_as_zero(self) -> None:
        self.store(KUBERNETES[1], simulated("etcd", 9, False, event_p99_us=0), simulated("etcd", 9, False, event_p99_us=0, write_p99_us=0))
        self.assertIn("| etcd | 9 | 5 | 1 | – | 3 | Met in 0 of 2 runs |", self.publish())

    def test_kubernetes_run_that_passes_without_a_compaction_is_a_warning(self) -> None:
        self.store(
            KUBERNETES[1], simulated("etcd", 1, True), simulated("etcd", 2, True, compactions=0), simulated("etcd", 3, False, compactions=0)
        )
        self.assertEqual(
            blocks.warnings(self.results), ["etcd with 2 Kubernetes nodes met the SLOs in a run that ended before its compaction"]
        )

    def test_runs_of_a_scale_command_are_the_rounds_of_its_points(self) -> None:
        self.store(SCALE["value-bytes"], *({"rows": [{"at": 4096, "work": "put:30x33", **samples(rate)}]} for rate in (30, 0, 20)))
        self.store(RESTARTS[1_000_000], {"rows": [{"seconds": [1, 2, 3], "puts_per_s": [], "resident_mib_max": [5, 6]}]})
        page = self.publish()
        self.assertIn("| Value size: 4 KiB | 20 [0–30] | – | 2.5 | – |", page)
        self.assertIn("| 1,000,000 | 2 [1–3] | – | 6 |", page)


class Text(unittest.TestCase):
    def test_numbers_are_rounded_without_an_exponent(self) -> None:
        self.assertEqual([number(value) for value in (1_234_567, 999.6, 12.34, 0.04567, 0)], ["1,200,000", "1,000", "12", "0.046", "0"])

    def test_range_is_omitted_if_it_disappears_in_the_rounding(self) -> None:
        self.assertEqual([ranged([5.0]), ranged([101, 102]), ranged([])], ["5", "100", "–"])

    def test_words_are_listed_as_in_a_sentence(self) -> None:
        self.assertEqual([listed(["a"]), listed(["a", "b", "c"])], ["a", "a, b and c"])

    def test_bar_has_a_whisker_only_with_a_range(self) -> None:
        drawn = [charts.bars({"panel": {Bar("A", "etcd"): rounds}}, 1, "") for rounds in ([2], [1, 2, 4])]
        self.assertEqual([chart.count("<path") for chart in drawn], [0, 1])

    def test_wrapped_command_has_the_same_words(self) -> None:
        line = "program" + " --flag some-value" * 20
        _, *lines, _ = shell([line]).splitlines()
        self.assertGreater(len(lines), 1)
        self.assertTrue(all(part.startswith("    --flag ") for part in lines[1:]))
        self.assertEqual("\n".join(lines).replace("\\\n", "").split(), line.split())

    def test_only_the_blocks_are_replaced(self) -> None:
        page = "a\n<!-- figures:x -->\n{}<!-- /figures -->\nb\n<!-- figures:y -->\n{}<!-- /figures -->\n"
        self.assertEqual(replace_blocks(page.format("old\n", ""), {"x": "\\1", "y": "2"}), page.format("\\1\n", "2\n"))
        self.assertEqual(replace_blocks(page.format("old\n", ""), {"y": "2"}), page.format("old\n", "2\n"))
