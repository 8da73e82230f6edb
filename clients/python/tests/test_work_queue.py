"""The work queue of the guide, run from the page's own code."""

import contextlib
import io
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from types import SimpleNamespace

import work_queue
from support import (
    TIMEOUT,
    ClusterTest,
    program_environment,
    wait_for,
)
from work_queue import RECIPE, REQUEUE, load_recipe

# isort: split
from harness.checks import wait_until

from holdfast_client import Add, KeyRange, Put, Require, Session, SessionLost, exists
from holdfast_client._transactions import Operation

Handler = Callable[[bytes, bytes], Sequence[Operation]]
HOUR = 3600
SHORT_TTL = 2


def succeed(_: bytes, value: bytes) -> list[Operation]:
    return [Add(b"done/" + value, 1)]


def fail(_: bytes, value: bytes) -> list[Operation]:
    raise ValueError(value)


class QueueTest(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.jobs, self.dead = self.client.log("jobs"), self.client.log("dead-jobs")
        for log, consumer in ((self.jobs, "workers"), (self.dead, "requeue")):
            self.addCleanup(log.delete)
            # A consumer that has unread messages in a deleted log would report them as missed in the next test.
            self.addCleanup(log.forget_consumer, consumer)

    def values(self, prefix: str) -> dict[str, bytes]:
        return {key.decode().removeprefix(prefix): item.value for key, item in self.client.range(KeyRange.prefix(prefix))}

    def dead_letters(self) -> list[bytes]:
        with self.dead.reader() as reader:
            return [message.value for batch in iter(reader.try_next, []) for message in batch]

    def assert_empty(self) -> None:
        """Asserts that no key and no message of a job remains."""
        status = self.jobs.status()
        assert status
        self.assertEqual((self.values("jobs/"), status.messages, status.size_bytes), ({}, 0, 0))


class Attempts(QueueTest):
    """The test itself is the worker, and makes one attempt at a time."""

    def setUp(self) -> None:
        super().setUp()
        self.session = self.enterContext(self.client.session(ttl=HOUR))
        self.recipe = load_recipe(RETRY_SECONDS=HOUR)

    def work(self, handle: Handler, session: Session | None = None) -> None:
        self.recipe["work"](self.client, session or self.session, handle)

    def work_and_fail(self, handle: Handler = fail, session: Session | None = None) -> None:
        with self.assertLogs(level="ERROR"):
            self.work(handle, session)

    def end_delay(self, position: int) -> None:
        self.assertTrue(self.client.delete(f"jobs/{position:020}/claim"))

    def test_example_prints_its_documented_output(self) -> None:
        with self.assertLogs(level="ERROR"), contextlib.redirect_stdout(io.StringIO()) as printed:
            exec(RECIPE, {"client": self.client})  # noqa: S102 (it is ours)
        self.assertEqual(printed.getvalue(), RECIPE.rpartition("  # ")[2])

    def test_failing_job_is_retried_after_the_delay_and_becomes_a_dead_letter(self) -> None:
        self.recipe.update(RETRY_SECONDS=1, ATTEMPTS_MAX=2)
        self.jobs.append("bad")
        attempts, clock = [], self.client.log("clock")
        self.addCleanup(clock.delete)

        def record_and_fail(job: bytes, value: bytes) -> list[Operation]:
            attempts.append(self.values(job.decode())["/attempts"])
            clock.append("")  # A TTL is measured in cluster time, which a message records.
            return fail(job, value)

        self.work_and_fail(record_and_fail)
        self.work_and_fail(record_and_fail)
        self.assertEqual(self.dead_letters(), [])
        self.work(record_and_fail)
        with clock.reader() as reader:
            first, second = next(reader), next(reader)
        self.assertGreaterEqual(second.time_ms - first.time_ms, 1000)
        self.assertEqual((attempts, self.dead_letters()), ([b"1", b"2"], [b"bad"]))
        self.assert_empty()

    def test_delay_outlasts_its_worker_and_blocks_no_other_job(self) -> None:
        flaky, _ = self.jobs.append_batch(["flaky", "good"])
        with self.client.session(ttl=HOUR) as other:
            self.work_and_fail(session=other)
        self.work(succeed)
        self.assertEqual(self.values("done/"), {"good": b"1"})
        self.end_delay(flaky)
        self.work(succeed)
        self.assertEqual((self.values("done/"), self.dead_letters()), ({"flaky": b"1", "good": b"1"}, []))
        self.assert_empty()

    def test_rejected_results_count_as_a_failed_attempt(self) -> None:
        position = self.jobs.append("job")
        self.work_and_fail(lambda *_: [Put("done/job", "1"), Require(exists("missing"))])
        self.assertEqual(self.values(f"jobs/{position:020}/"), {"attempts": b"1", "claim": b"delayed", "value": b"job"})
        self.assertEqual(self.values("done/"), {})

    def test_worker_that_lost_its_session_stores_no_results(self) -> None:
        self.jobs.append("job")
        lost = self.client.session(ttl=HOUR)

        def be_overtaken(job: bytes, value: bytes) -> list[Operation]:
            lost.close()
            self.work(succeed)
            return succeed(job, value)

        with self.assertLogs(level="ERROR"), self.assertRaises(SessionLost):
            self.work(be_overtaken, lost)
        self.assertEqual(self.values("done/"), {"job": b"1"})
        self.assert_empty()

    def test_backlog_stays_in_the_log_while_every_job_fails(self) -> None:
        self.recipe.update(PENDING_MAX=20)
        positions = self.jobs.append_batch(map(str, range(100)))
        for _ in range(32):
            self.work_and_fail()

        # The worker now sleeps instead of taking more jobs, until a delay ends.
        self.recipe.update(time=SimpleNamespace(sleep=lambda _: self.end_delay(positions[7])))
        self.work(succeed)
        status = self.jobs.status()
        assert status
        self.assertEqual((self.values("done/"), len(self.values("jobs/")), status.messages), ({"7": b"1"}, 3 * 31, 100 - 32))

    def test_largest_job_is_attempted_and_a_larger_one_blocks_no_other(self) -> None:
        largest, oversized = b"l" * self.recipe["JOB_BYTES_MAX"], b"o" * (2**20 - 16)
        self.recipe.update(ATTEMPTS_MAX=1)
        position, *_ = [self.jobs.append(value) for value in (largest, oversized, b"good")]
        self.work_and_fail(lambda *_: fail(b"", b""))
        self.work(succeed)
        self.end_delay(position)
        self.work(succeed)
        self.assertTrue(self.dead_letters() == [oversized, largest])
        self.assertEqual(self.values("done/"), {"good": b"1"})
        self.assert_empty()

    def test_requeued_dead_letter_runs_once(self) -> None:
        self.dead.append("fixed")
        for _ in range(2):
            exec(REQUEUE, {"client": self.client})  # noqa: S102 (it is ours)
        self.work(succeed)
        self.assertEqual(self.values("done/"), {"fixed": b"1"})
        self.assert_empty()


class Workers(QueueTest):
    """Each worker is a process."""

    def start(self, ttl: float, *constants: str) -> subprocess.Popen[bytes]:
        worker = subprocess.Popen([sys.executable, work_queue.__file__, str(ttl), *constants], env=program_environment())
        self.addCleanup(self.stop, worker)
        return worker

    def stop(self, worker: subprocess.Popen[bytes]) -> None:
        # After SIGKILL, the session would keep its place at the lock, and block the next test.
        worker.terminate()
        worker.wait(TIMEOUT)

    def test_every_job_is_done_once_by_parallel_workers(self) -> None:
        # Each of the first jobs ends only when all of them have started.
        jobs = [*(f"meet 3 {number}" for number in range(3)), *(f"plain {number}" for number in range(40))]
        self.jobs.append_batch(jobs[:20])
        for _ in range(3):
            self.start(HOUR)
        wait_for(lambda: len(self.values("done/")) == 20, "the backlog is done")
        self.jobs.append_batch(jobs[20:])
        wait_for(lambda: len(self.values("done/")) == len(jobs), "the jobs that arrived later are done")
        once = dict.fromkeys(jobs, b"1")
        self.assertEqual((self.values("started/"), self.values("done/"), self.dead_letters()), (once, once, []))
        self.assert_empty()

    def test_job_that_kills_its_worker_blocks_no_other(self) -> None:
        others = [f"plain {number}" for number in range(20)]
        position = self.jobs.append_batch(["kill", *others])[0]
        self.assertEqual(self.start(HOUR).wait(TIMEOUT), -signal.SIGKILL)
        self.start(HOUR)
        wait_for(lambda: self.values("done/") == dict.fromkeys(others, b"1"), "the other jobs are done")
        self.assertEqual(self.values(f"jobs/{position:020}/"), {"attempts": b"1", "claim": b"running", "value": b"kill"})

    def test_job_that_kills_its_worker_becomes_a_dead_letter(self) -> None:
        self.jobs.append("kill")
        worker = self.start(SHORT_TTL, "ATTEMPTS_MAX=2")
        codes = []

        def supervise() -> list[bytes]:
            # On a stalled machine, a worker can also exit because its short session has expired.
            nonlocal worker
            if worker.poll() is not None:
                codes.append(worker.returncode)
                self.assertLess(len(codes), 10, codes)
                worker = self.start(SHORT_TTL, "ATTEMPTS_MAX=2")
            return self.dead_letters()

        wait_until("the job is a dead letter", supervise, 4 * TIMEOUT)
        kills = codes.count(-signal.SIGKILL)
        self.assertTrue(kills <= 2 <= len(codes), codes)
        self.assertEqual((self.dead_letters(), self.values("done/")), ([b"kill"], {}))
        self.assert_empty()
