"""Every example in the README runs and prints what the comment after its `print` shows."""

import contextlib
import io
import os
import re
import unittest
from typing import Any
from unittest import mock

from support import (
    PACKAGE,
    ROOT,
    TIMEOUT,
    cluster,
)

from holdfast_client import Client, KeyRange, __version__, aio


class Readme(unittest.TestCase):
    def test_examples_print_their_documented_output(self) -> None:
        with open(os.path.join(PACKAGE, "README.md")) as file:
            examples = re.findall(r"^```python\n(.*?)^```", file.read(), re.DOTALL | re.MULTILINE)
        with Client(cluster().endpoints, timeout=TIMEOUT) as client:
            client.delete(KeyRange.all())
        names: dict[str, Any] = {}
        patient = [mock.patch.dict(kind.__init__.__kwdefaults__, timeout=TIMEOUT) for kind in (Client, aio.Client)]
        with mock.patch.dict(os.environ, HOLDFAST_ENDPOINTS=cluster().endpoints), patient[0], patient[1]:
            for example in examples:
                with self.subTest(example), contextlib.redirect_stdout(io.StringIO()) as printed:
                    exec(example, names)  # noqa: S102 (it is ours)
                    self.assertEqual(printed.getvalue().splitlines(), re.findall(r"^ *print\(.*\)  # (.*)$", example, re.MULTILINE))
        names["client"].close()

    def test_package_version_matches_the_workspace(self) -> None:
        with open(os.path.join(ROOT, "Cargo.toml")) as file:
            self.assertEqual(re.findall(r'^version = "(.*)"$', file.read(), re.MULTILINE), [__version__])

    def test_build_takes_the_version_from_the_package(self) -> None:
        with open(os.path.join(PACKAGE, "pyproject.toml")) as file:
            project = file.read()
        self.assertIn('version = { attr = "holdfast_client.__version__" }', project)
        self.assertNotRegex(project, r'(?m)^version = "')
