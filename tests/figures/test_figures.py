"""Tests of the stored results and of the generated text, with shell commands as benchmarks."""

import json
import os
import shlex
import tempfile
import unittest
from collections.abc import Iterable
from pathlib import Path
from unittest.mock import Mock

from harness.processes import ROOT

from figures import blocks, charts, log
from figures.commands import COMMANDS, Command
from figures.markdown import BLOCK, duration, number, ranged, ratio, replace_blocks, shell
from figures.results import Results, Unusable
from figures.sections import PAGE, README, SECTIONS, Section


class StoredResults(unittest.TestCase):
    def setUp(self) -> None:
        self.results = Results(Path(self.enterContext(tempfile.TemporaryDirectory())))

    def measure(self, script: str, is_judged: bool = False) -> bool:
        return self.results.measure(Command("name", shlex.join(["sh", "-c", script]), is_judged), os.environ)

    def test_result_counts_only_for_its_command_line(self) -> None:
        command = Command("name", "echo 1")
        self.results.measure(command, os.environ)
        resumed = Results(self.results.directory)
        self.assertEqual([resumed.has(command), resumed.has(Command("name", "echo 2")), resumed.report("name")], [True, False, 1])

    def test_failed_command_keeps_neither_its_output_nor_the_earlier_one(self) -> None:
        self.assertTrue(self.measure("echo 1"))
        self.assertFalse(self.measure("echo 2; exit 1"))
        self.assertIsNone(self.results.read("name"))

    def test_missed_target_is_a_result_but_an_error_is_not(self) -> None:
        self.assertTrue(self.measure("echo 1; exit 1", is_judged=True))
        self.assertFalse(self.measure("exit 1", is_judged=True))

    def test_results_of_two_commits_are_not_mixed(self) -> None:
        self.results.require_setup({"commit": "a", "cores": "2"})
        self.results.require_setup({"commit": "a", "cores": "2"})
        with self.assertRaisesRegex(Unusable, r"\(commit was a, now b\)"):
            self.results.require_setup({"commit": "b", "cores": "2"})

    def test_discarded_results_make_room_for_another_commit(self) -> None:
        self.results.require_setup({"commit": "a"})
        self.measure("echo 1")
        self.results.discard()
        self.results.require_setup({"commit": "b"})
        self.assertIsNone(self.results.read("name"))

    def test_python_rates_are_published_with_their_ranges(self) -> None:
        cells = "14,200/s [9,870–15,100]; 30.1 µs | 11,000/s [10,900–11,100]; 50.0 µs | 1.29 | 0.60"
        self.results.require_setup(dict.fromkeys(["etcd", "zookeeper", "valkey", "nats"], "1"))
        self.results.write("python-client", {"output": "\n".join(f"| {name} | {cells} |" for name in blocks.PYTHON_ROWS)})
        self.assertIn("| Sequential gets | 14,000 [9,900–15,000] | 11,000 |", blocks.python_client(self.results))

    def test_python_rates_without_ranges_are_not_published(self) -> None:
        self.results.require_setup(dict.fromkeys(["etcd", "zookeeper", "valkey", "nats"], "1"))
        self.results.write("python-client", {"output": "\n".join(f"| {name} | 14,200/s | 11,000/s |" for name in blocks.PYTHON_ROWS)})
        with self.assertRaises(Unusable):
            blocks.python_client(self.results)

    def test_replay_ratios_are_published_with_their_ranges(self) -> None:
        names = ["replay", "quiet", "restart-clean", "restart-crash"]
        sizes = dict.fromkeys(["changes", "value_bytes", "fill_resident_mib_max", "replay_resident_mib_max"], 1)
        rows = [{"name": name, "values": [9, 24, 6], "baselines": [10, 20, 4]} for name in names]
        report = {**sizes, "rows": rows, "readers_events_per_s": [1, 2, 3]}
        for command in COMMANDS["replay"]:
            self.results.write(command.name, {"output": json.dumps(report)})
        self.assertIn("| One reader ÷ peak put rate | 1.2 [0.9–1.5] (noise) |", blocks.replay(self.results))
        self.assertIn("| Four readers beside puts | 2 [1–3] |", blocks.replay(self.results))

    def test_snapshot_latency_is_published_only_if_every_round_covers_the_snapshot(self) -> None:
        def block(covered: int, covered_without: int = 3) -> str:
            without = {"covered": covered_without, "rounds": [{"p99_us": p99} for p99 in (1000, 3000, 2000)]}
            during = {"covered": covered, "rounds": [{"p99_us": p99} for p99 in (4000, 9000, 5000)]}
            self.results.write("catch-up", {"output": json.dumps({"rows": rows * 3, "latency": {"rows": [without, during]}})})
            return blocks.catch_up(self.results)

        rows = [{"value": 1, "baseline": 1}]
        self.results.write("catch-up-etcd", {"output": json.dumps({"rows": rows})})
        self.assertIn("5 [4–9] ms during a snapshot, and 2 [1–3] ms without one", block(3))
        with self.assertRaises(Unusable):
            block(2)
        with self.assertRaises(Unusable):
            block(3, covered_without=2)

    def store_log(self, systems: Iterable[str]) -> None:
        appended = {"entries_per_s": 5000, "p99_us": 2000, "amplification": None}
        rows = [(workload, system, appended) for workload in log.WORKLOADS for system in systems]
        for scale, system in enumerate(["Wal", "raft-engine", "okaywal"], 1):
            rows.append(("recovery", system, {"first_read_us": 500 * scale}))
            rows.append(("neighbors", system, {"read_bytes": 2048 * scale}))
            rows.append(("space", system, {"new_bytes": scale << 20, "paused_bytes": 100 * scale}))
        rows += [("async", "Wal, 1,000 tasks", {"extra_threads": 2}), ("async", "Wal, 64 threads", {"extra_threads": 66})]
        report = [{"workload": workload, "system": system, "rounds": [figures]} for workload, system, figures in rows]
        self.results.write("log", {"output": json.dumps({"rows": report})})

    def test_costs_of_the_logs_are_published_in_their_units(self) -> None:
        self.store_log(log.SYSTEMS)
        lines = log.block(self.results).splitlines()
        for line in [
            "| One writer: p99 in ms | 2 | 2 | 2 | 2 | 2 | 2 |",
            "| One writer: device ÷ payload bytes | – | – | – | – | – | – |",
            "| First read after opening, in ms | 0.5 | 1 | 1.5 |",
            "| Device reads for 1,000 neighboring entries, in KiB | 2 | 4 | 6 |",
            "| Disk space of a new log with one entry, in MiB | 1 | 2 | 3 |",
            "| Disk space per 100-byte entry, synced every 10 ms, in bytes | 100 | 200 | 300 |",
            "| Peak of extra threads | 66 | 2 |",
        ]:
            self.assertIn(line, lines)
        self.assertIn("holdfast, Wal, atomic", log.plot(self.results))

    def test_logs_are_not_published_without_atomic_appends(self) -> None:
        self.store_log(log.SYSTEMS.keys() - {"Wal, atomic"})
        for render in (log.block, log.plot):
            with self.assertRaisesRegex(Unusable, "Wal, atomic"):
                render(self.results)

    def test_section_is_published_whole_or_not_at_all(self) -> None:
        root, empty = self.results.directory, "<!-- figures:log -->\n<!-- /figures -->\n"
        (root / "docs/plots").mkdir(parents=True)
        for name in (PAGE, README):
            (root / name).write_text(empty)
        self.results.require_setup(dict.fromkeys(["commit", "cores", "processor", "linux", "file_system"], "x"))
        with self.assertRaises(Unusable):
            Section("log", lambda _: "table", plots={"a.svg": Mock(side_effect=Unusable)}).publish(self.results, root)
        self.assertEqual((root / PAGE).read_text(), empty)
        Section("log", lambda _: "table", lambda _: "headline", {"a.svg": lambda _: "plot"}).publish(self.results, root)
        for name, text in {PAGE: "table\n\nCommit x", README: "headline", "docs/plots/a.svg": "plot"}.items():
            self.assertIn(text, (root / name).read_text())


class Text(unittest.TestCase):
    def test_numbers_are_rounded_without_an_exponent(self) -> None:
        self.assertEqual([number(value) for value in (1_234_567, 999.6, 12.34, 0.04567, 0)], ["1,200,000", "1,000", "12", "0.046", "0"])
        self.assertEqual([duration(seconds) for seconds in (0.0123, 0.996, 19.2)], ["12 ms", "1 s", "19 s"])

    def test_rate_has_the_range_of_its_rounds(self) -> None:
        samples = [{"ops_per_s": rate} for rate in (1234, 987, 1560)]
        self.assertEqual(
            blocks.rate_and_p99({"ops_per_s": 1234, "p99_us": 2500, "errors": 0, "rounds": samples}), "1,200 [990–1,600] (2.5)"
        )
        self.assertEqual([ranged([5.0]), ranged([101, 102])], ["5", "100"])

    def test_ratio_is_noise_if_its_rounds_disagree(self) -> None:
        self.assertEqual([ratio([0.9, 1.1, 1.2]), ratio([0.7, 0.8, 0.9])], ["1.1 [0.9–1.2] (noise)", "0.8 [0.7–0.9]"])

    def test_bar_has_a_whisker_only_with_a_range(self) -> None:
        drawn = [charts.bars({"panel": {"a": rounds}}, {"a": ("A", "red")}, 1, "") for rounds in ([2], [1, 2, 4])]
        self.assertEqual([chart.count("<path") for chart in drawn], [0, 1])

    def test_row_without_a_completed_operation_has_no_latency(self) -> None:
        self.assertEqual(blocks.rate_and_p99({"rounds": [{"ops_per_s": 0}], "p99_us": None, "errors": 7}), "0 (–), 7 errors")
        self.assertEqual([blocks.latency(microseconds) for microseconds in (None, 1500)], ["–", "1.5 ms"])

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

    def test_documents_show_the_present_commands(self) -> None:
        page, readme = ({block[1]: block[0] for block in BLOCK.finditer((ROOT / name).read_text())} for name in (PAGE, README))
        self.assertCountEqual(page, list(COMMANDS))
        self.assertCountEqual(page, [section.name for section in SECTIONS])
        self.assertCountEqual(readme, [section.name for section in SECTIONS if section.headline])
        for section in SECTIONS:
            self.assertIn(shell(command.line for command in section.commands), page[section.name], "run scripts/figures")
