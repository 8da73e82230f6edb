"""Programs written for release 0.1.1 keep working: its public names and call signatures still exist."""

import functools
import importlib
import inspect
import os
import pickle
import re
import unittest
from inspect import Parameter
from typing import Any

from support import (
    PACKAGE,
)

import holdfast_client


def resolve(path: str) -> Any:
    importlib.import_module("holdfast_client.aio")
    return functools.reduce(getattr, path.split("."), holdfast_client)


def entries(pattern: str) -> list[Any]:
    with open(os.path.join(PACKAGE, "tests", "api-0.1.1.txt")) as file:
        found = re.findall(pattern, file.read(), re.MULTILINE)
    assert found, pattern
    return found


class Compatibility(unittest.TestCase):
    def test_names_of_0_1_1_are_still_exported(self) -> None:
        names = set(entries(r"^\w+")) - {"aio", "errors"}
        self.assertEqual(names - set(holdfast_client.__all__), set())
        self.assertEqual([name for name in names if not hasattr(holdfast_client, name)], [])

    def test_attributes_of_0_1_1_still_exist(self) -> None:
        for path, names in entries(r"^([\w.]+): (.*)$"):
            with self.subTest(path):
                self.assertEqual([name for name in names.split() if not hasattr(resolve(path), name)], [])
        error = holdfast_client.HoldfastError("failed")
        self.assertLessEqual({"message", "code", "certainty", "retry_after"}, set(dir(error)))

    def test_calls_of_0_1_1_bind_to_the_same_parameters(self) -> None:
        for path, listed in entries(r"^([\w.]+)\((.*)\)$"):
            with self.subTest(path):
                self.check_parameters(resolve(path), listed.split(", ") if listed else [])

    def test_former_names_are_aliases_of_the_standard_names(self) -> None:
        for former, standard in (
            ("Moment", "ChangePosition"),
            ("ReaderPlace", "ConsumerOffset"),
            ("Draft", "OptimisticTxn"),
            ("aio.Draft", "aio.OptimisticTxn"),
            ("Client.keep_place", "Client.commit_offset"),
            ("aio.Client.keep_place", "aio.Client.commit_offset"),
        ):
            with self.subTest(former):
                self.assertIs(resolve(former), resolve(standard))
                self.assertEqual(resolve(standard).__name__, standard.rpartition(".")[2])
        self.assertLessEqual({"ChangePosition", "ConsumerOffset", "OptimisticTxn"}, set(holdfast_client.__all__))

    def test_position_pickled_by_0_1_1_still_loads(self) -> None:
        pickled = b"\x80\x02choldfast_client._types\nMoment\nK\x09K\x02\x86\x81."
        self.assertEqual(pickle.loads(pickled), holdfast_client.ChangePosition(9, 2))

    def check_parameters(self, function: Any, old: list[str]) -> None:
        current = {name: parameter for name, parameter in inspect.signature(function).parameters.items() if name != "self"}
        star = next((index for index, name in enumerate(old) if name.startswith("*")), len(old))
        positional = [name for name, parameter in current.items() if parameter.kind is Parameter.POSITIONAL_OR_KEYWORD]
        self.assertEqual(positional[:star], [name.rstrip("=") for name in old[:star]], "the positional order changed")

        if star < len(old) and old[star] != "*":
            self.assertIs(current[old[star][1:]].kind, Parameter.VAR_POSITIONAL)
            self.assertEqual(len(positional), star, "a new parameter captures a variadic argument")

        keywords = {name for name, parameter in current.items() if parameter.kind is Parameter.KEYWORD_ONLY}.union(positional)
        self.assertEqual({name.rstrip("=") for name in old[star + 1 :]} - keywords, set(), "keyword parameters were removed")

        required = {name for name in keywords if current[name].default is Parameter.empty}
        self.assertEqual(required - set(old), set(), "new or optional parameters became required")
