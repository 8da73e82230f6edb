"""Trims the records of a prefix, and reads them in order: first the stored ones in pages, then new ones from a watch.

Each page may have a later revision than the one before, because no record is appended before a stored one. The reader therefore
needs no history, and returns to reading pages when its watch falls behind compaction.
"""

from __future__ import annotations

from typing import cast

from . import _messages as messages
from ._calls import Stream, Writes
from ._codec import Text, to_bytes
from ._core import Core
from ._steps import Flow
from ._transactions import OPERATION_BYTES, Delete, DeletedCount
from ._types import EVERYTHING, ChangePosition, Consistency, EventKind, Item, KeyRange, Order, Record, record_key, record_position
from ._watches import WatchStream
from .errors import Code, Compacted, HoldfastError

TRIM_BYTES = 256 * 1024
"""The size of a transaction that deletes records, unless the cluster's limit is lower."""


class RecordStream(Stream[Record]):
    """The records of a prefix. `ready` has only those of a page; events stay in the watch, where concurrent callers wait for them."""

    def __init__(self, core: Core, timeout: float | None, prefix: Text, first: int) -> None:
        super().__init__(core, timeout)
        self.position = first
        """The position after the last record that was consumed."""
        self._prefix = to_bytes(prefix)
        self._unread = self._keys_from(first)
        """The range of the next page."""
        self._watch: WatchStream | None = None
        """`None` while there are pages to read."""
        self._is_closed = False

    def close(self) -> None:
        """Cancels the watch, and wakes the waiting callers. Safe to call from a finalizer."""
        self._is_closed = True
        if watch := self._watch:
            watch.close()

    def pop(self) -> list[Record]:
        record = self._peek()
        if record is None:
            return []
        self.position, self.revision = record.position + 1, max(self.revision, record.revision)
        return [record]

    def fetch(self) -> Flow[bool]:
        yield from self._wait(float("inf"))
        return not self._is_closed

    def next(self, wait: float | None) -> Flow[list[Record]]:
        """Returns the next batch of records, which is empty if `wait` seconds pass without a new one."""
        yield from self._wait(float("inf") if wait is None else self._core.now + wait)
        if self._is_closed:
            raise HoldfastError("the record reader is closed", Code.SHUTTING_DOWN)
        records: list[Record] = []
        while taken := self.pop():
            records += taken
        return records

    def _keys_from(self, position: int) -> KeyRange:
        # The colon is the byte after the last digit.
        return KeyRange(record_key(self._prefix, position), self._prefix + b":")

    def _record(self, key: bytes, item: Item | None) -> Record | None:
        position = record_position(self._prefix, key)
        return None if position is None or item is None else Record(position, key, item.value, item.mod_revision)

    def _peek(self) -> Record | None:
        """Returns the next record that has arrived. Discards what precedes it: consumed records, and keys that are not records."""
        while self.ready:
            if self.ready[0].position >= self.position:
                return self.ready[0]
            self.ready.popleft()
        watch = self._watch
        while watch and watch.ready:
            record = self._record(watch.ready[0].key, watch.ready[0].item)
            if record and record.position >= self.position:
                return record
            watch.pop()
        return None

    def _wait(self, until: float) -> Flow[None]:
        """Waits until a record has arrived or the reader is closed. `until` limits only the wait for new records."""
        while not self._is_closed and self._peek() is None:
            watch = self._watch
            if watch is None:
                yield from self._read_page()
                continue
            try:
                yield from watch.wait_for_events(until)
            except HoldfastError as error:
                if self._watch is not watch:
                    continue  # A concurrent call has replaced the watch.
                if not isinstance(error, Compacted):
                    raise
                self._unread, self._watch = self._keys_from(self.position), None
                watch.close()
                continue
            if self._core.now >= until:
                return

    def _read_page(self) -> Flow[None]:
        keys = self._unread
        scan = messages.Scan(Consistency.LINEARIZABLE, 0, keys, Order.ASCENDING, 0, False, EVERYTHING)
        page = yield from self._page(scan, messages.RangePage)
        if self._watch or self._unread is not keys:
            return  # A concurrent call has read this page.
        self.ready.extend([record for key, item in page.items if (record := self._record(key, item))])
        self.revision = page.revision
        if page.more:
            self._unread = keys.after(page.items[-1].key)
        else:
            watch = messages.Watch(keys, ChangePosition(page.revision), EventKind.SET, False, False, False)
            self._watch = WatchStream(self._core, self._timeout, watch)


def trim_records(core: Core, writes: Writes, prefix: Text, before: int, timeout: float | None) -> Flow[int]:
    """Deletes records key by key, because their range also contains the records of longer prefixes that continue with a digit."""
    unread = KeyRange(record_key(prefix, 0), record_key(prefix, before))
    # A delete has two bounds, each about as long as the key.
    count_max = TRIM_BYTES // (OPERATION_BYTES + 2 * len(unread.start) + 1)
    deleted, has_more = 0, before > 0
    while has_more:
        scan = messages.Scan(Consistency.LINEARIZABLE, 0, unread, Order.ASCENDING, 0, True, EVERYTHING)
        page = yield from core.call(lambda: scan, core.until(timeout), messages.RangePage)  # noqa: B023 (called in this iteration)
        deletes = [Delete(key) for key, _ in page.items if record_position(prefix, key) is not None]
        while deletes:
            part = deletes[: max(1, count_max)]
            try:
                done = yield from writes.transaction(part, timeout)
            except HoldfastError as error:
                if error.code != Code.TOO_LARGE or len(part) == 1:
                    raise
                count_max = len(part) // 2
                continue
            deleted += sum(cast(DeletedCount, result).deleted for result in done.results)
            del deletes[: len(part)]
        if has_more := page.more:
            unread = unread.after(page.items[-1].key)
    return deleted
