"""Tests of the lazy exports of `swarmpy.client`."""

from __future__ import annotations

import ast
import builtins
import collections.abc
import contextlib
import inspect
import pathlib
import re
import subprocess
import sys

import pytest

from scripts.docs import client_api
from swarmpy import client, deploy
from tests.support.pages import blocks


def test_type_checkers_see_the_same_exports_as_programs() -> None:
    imports = [node for node in ast.walk(ast.parse(inspect.getsource(client))) if isinstance(node, ast.ImportFrom)]
    declared = {alias.asname: node.module for node in imports for alias in node.names if alias.asname}
    assert declared == {name: getattr(client, name).__module__ for name in client.__all__}


def test_every_type_in_the_manual_is_exported() -> None:
    code = [*blocks("client-api.md", client_api.render()), *blocks("docs/reference/client.md")]
    without_values = (re.sub(r'".*?"|#.*|\.\w+|^    [A-Z0-9_]+$', "", block.text, flags=re.MULTILINE) for block in code)
    shown = {name for text in without_values for name in re.findall(r"\b[A-Z]\w*[a-z]\w*", text)}
    standard = {name for module in (builtins, collections.abc, contextlib, pathlib) for name in dir(module)}
    assert {"Service", "Mount", "DeployOptions"} <= shown
    assert shown - {*client.__all__, *deploy.__all__} - standard == {"Any", "Literal", "Self", "Enum", "Printer"}


def test_importing_the_package_loads_none_of_its_types() -> None:
    script = "import sys, swarmpy.client; print(*sorted(name for name in sys.modules if name.startswith('swarmpy')))"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    assert loaded.split() == ["swarmpy", "swarmpy.client"]


def test_unknown_names_raise_attribute_error() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'Nothing'"):
        vars(client)["__getattr__"]("Nothing")
