"""The codec cache, which all clients of a process share."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple
from unittest import mock

from support import (
    TIMEOUT,
)

from holdfast_client._codec import Reader, codec_of


class FirstUse(unittest.TestCase):
    def test_concurrent_first_use_derives_each_field_once(self) -> None:
        # Regression: two threads both extended the list of fields, which broke the message type for the rest of the process.
        class Record(NamedTuple):
            flag: bool

        both_deriving = threading.Barrier(2)

        def hints(*_: Any, **__: Any) -> dict[str, type]:
            both_deriving.wait(TIMEOUT)
            return {"flag": bool}

        codec = codec_of(Record)
        with mock.patch("holdfast_client._codec.get_type_hints", hints), ThreadPoolExecutor(2) as pool:
            records = list(pool.map(lambda _: codec.read(Reader(b"\1")), range(2)))
        self.assertEqual([*records, codec.read(Reader(b"\1"))], [Record(True)] * 3)
