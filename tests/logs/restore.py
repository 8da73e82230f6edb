"""The speed of a restore into three nodes, beside that of appending the same messages."""

import os
import shlex
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from harness.checks import require
from limits.figures import Figure

from logs.commands import append_lines, cli, stored_messages, time_shell, write_lines
from logs.comparison import alternate
from logs.setup import Setup, note_median

LOG = "bench"
MESSAGE_BYTES = 256


def beside_appends(setup: Setup) -> Iterator[Figure]:
    count = setup.sizes.restored_messages
    rates: dict[str, list[float]] = {"append": [], "restore": []}
    with tempfile.TemporaryDirectory(dir=setup.work) as directory:
        lines, backup = Path(directory, "lines"), Path(directory, "logs.backup")
        write_lines(lines, (f"{number:0{MESSAGE_BYTES}}" for number in range(count)))

        def load(way: str) -> None:
            """Loads a new cluster. The first one, which gets appends, is the source of the backup."""
            with setup.cluster(3).running() as cluster:
                restore = f"TMPDIR={shlex.quote(directory)} {cli(cluster, 'backup', 'restore', backup)}"
                os.sync()
                seconds, _ = time_shell(restore if way == "restore" else append_lines(cluster, LOG, lines))
                rates[way].append(count / seconds)
                stored = stored_messages(cluster, LOG)
                require(stored == {LOG: count}, f"the {way} stored {stored} of {count} messages")
                if not backup.exists():
                    time_shell(cli(cluster, "backup", "save", backup))

        alternate(setup.rounds, [partial(load, way) for way in rates])
    append, restore = (note_median(way, values, "messages/s") for way, values in rates.items())
    yield Figure("a restore of logs into three nodes ÷ `log append --lines` of the same data", restore / append, minimum=0.8)
