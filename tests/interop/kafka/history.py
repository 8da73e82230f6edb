"""Checks what clients reported during faults against the final contents of a topic. It does no I/O.

The producer sends the numbers 0, 1, 2 and so on. All times are milliseconds of one clock.
"""

import itertools
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple


class Record(NamedTuple):
    partition: int
    offset: int
    value: int
    key: str = ""


class Scan(NamedTuple):
    """What a reader found in a compacted topic, from its start up to these end offsets."""

    records: list[Record]
    ends: Sequence[int]


class Commit(NamedTuple):
    """The group's offset had this value at some moment between `begun_ms` and `ended_ms`."""

    partition: int
    offset: int
    begun_ms: int
    ended_ms: int
    source: str


@dataclass
class History:
    # The final contents in the order of delivery, and the start offset of each partition.
    stored: list[Record]
    starts: Sequence[int]
    acknowledged: list[Record]
    has_retention: bool = False
    has_compaction: bool = False
    # Compaction would hide the loss of a message once its key is written again, so the final contents are not enough.
    scans: list[Scan] = field(default_factory=list)
    # What a member read from one partition during one assignment, or None if the topic has no group.
    readings: list[list[Record]] | None = None
    commits: list[Commit] = field(default_factory=list)

    def violations(self) -> Iterator[str]:
        yield from self._log_violations()
        yield from self._acknowledgement_violations()
        if self.has_compaction:
            yield from self._compaction_violations()
        if self.readings is not None:
            yield from self._reading_violations(self.readings)
        yield from self._commit_violations()

    def _log_violations(self) -> Iterator[str]:
        yield from (f"stored twice: {value}" for value, count in Counter(it.value for it in self.stored).items() if count > 1)
        for partition, start in enumerate(self.starts):
            if start > 0 and not self.has_retention:
                yield f"lost: partition {partition} starts at {start} without retention"
            records = [it for it in self.stored if it.partition == partition]
            if not self.has_compaction and [it.offset for it in records] != list(range(start, start + len(records))):
                yield f"gap: the offsets of partition {partition} are not consecutive from {start}"
        yield from order_violations(self.stored)

    def _acknowledgement_violations(self) -> Iterator[str]:
        stored, offsets = set(self.stored), Counter(it[:2] for it in self.acknowledged)
        if not self.has_compaction:
            yield from (f"lost: {it}" for it in self.acknowledged if it.offset >= self.starts[it.partition] and it not in stored)
        # The next rules also cover the records that retention or compaction has removed.
        yield from (f"lost: two messages were acknowledged at {place}" for place, count in offsets.items() if count > 1)
        for a, b in itertools.pairwise(sorted(self.acknowledged)):
            if a.partition == b.partition and b.value < a.value:
                yield f"reordered: {b} was acknowledged after {a}"
        # The producer retries every message until it is acknowledged, so any other offset held a duplicate.
        for partition, offset in offsets:
            if offset > 0 and (partition, offset - 1) not in offsets:
                yield f"stored twice: no message was acknowledged at {partition, offset - 1}"

    def _compaction_violations(self) -> Iterator[str]:
        """Each scan has only acknowledged records, and the last record of each key below its end offsets."""
        acknowledged, in_order = set(self.acknowledged), sorted(self.acknowledged)
        for scan in self.scans:
            yield from order_violations(scan.records)
        for records, ends in (*self.scans, Scan(self.stored, [sys.maxsize] * len(self.starts))):
            found = set(records)
            last = {(it.partition, it.key): it for it in in_order if it.offset < ends[it.partition]}
            yield from (f"lost: {it} is the last record of its key" for it in last.values() if it not in found)
            yield from (f"not acknowledged: {it}" for it in sorted(found - acknowledged))
        compacted = {it.partition for it in acknowledged - set(self.stored)}
        yield from (f"not compacted: partition {partition}" for partition in range(len(self.starts)) if partition not in compacted)

    def _reading_violations(self, readings: Sequence[Sequence[Record]]) -> Iterator[str]:
        stored, consumed = set(self.stored), set(itertools.chain.from_iterable(readings))
        # Other rules decide whether the removal of these records was correct.
        removed = set(self.acknowledged) - stored if self.has_retention or self.has_compaction else set()
        removed_places = {it[:2] for it in removed}
        yield from (f"consumed but not stored: {it}" for it in sorted(consumed - stored - removed))
        yield from (f"never consumed: {it}" for it in sorted(stored - consumed))
        for a, b in itertools.chain.from_iterable(map(itertools.pairwise, readings)):
            if b.offset <= a.offset or any((a.partition, offset) not in removed_places for offset in range(a.offset + 1, b.offset)):
                yield f"consumed out of order: {b} after {a}"

    def _commit_violations(self) -> Iterator[str]:
        """No observation may be below one that had ended before it began."""
        highest: dict[int, Commit] = {}
        # Within one millisecond the order is unknown, so beginnings sort first.
        moments = sorted(moment for it in self.commits for moment in ((it.begun_ms, False, it), (it.ended_ms, True, it)))
        for _, has_ended, commit in moments:
            earlier = highest.get(commit.partition)
            if has_ended:
                highest[commit.partition] = max(commit, earlier or commit)
            elif earlier and commit.offset < earlier.offset:
                yield f"offset went back: {commit} after {earlier}"


def order_violations(records: Sequence[Record]) -> Iterator[str]:
    """Within a partition, neither offsets nor values may go back."""
    for a, b in itertools.pairwise(sorted(records, key=lambda it: it.partition)):
        if a.partition == b.partition and (b.offset <= a.offset or b.value < a.value):
            yield f"reordered: {b} follows {a}"
