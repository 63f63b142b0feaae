"""Commands import only what they need, because imports take most of their time."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

HEAVY = ("grpc", "google.protobuf", "wcwidth", "structlog", "asyncio", "yaml", "tenacity", "platformdirs")

LINES = (
    "--help",
    "--version",
    "service --help",
    "service create --help",
    "service update --help",
    "service ls --help",
    "service ps --help",
    "node --help",
    "node ls --help",
    "swarm init --help",
    "stack deploy --help",
    "compose up",
    "run --help",
    "image --help",
    "image pull --help",
    "image build --help",
    "volume ls --help",
    "login --help",
    "container --help",
    "ps --help",
    "exec --help",
    "cp --help",
    "completion zsh",
)

HELP = """
import io, json, sys
from swarmpy.cli.main import run
from swarmpy.cli.session import Session
loaded, heavy = [], set(json.loads(sys.argv[1]))
for line in json.loads(sys.argv[2]):
    status = run(line.split(), Session(out=io.StringIO(), err=io.StringIO(), environ={}))
    loaded.append([line, status, sorted(heavy & sys.modules.keys())])
    heavy -= sys.modules.keys()
print(json.dumps(loaded))
"""


def run(program: str, *arguments: str) -> str:
    """Return what a program prints in a process that has loaded nothing else."""
    done = subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=True)
    return done.stdout


def test_help_imports_no_heavy_modules() -> None:
    """One process shows all of it: each line is asked what it has loaded that those before it had not."""
    told = run(HELP, json.dumps(HEAVY), json.dumps(LINES)).splitlines()[-1]
    for line, status, loaded in json.loads(told):
        assert (status, loaded) == (1 if line == "compose up" else 0, []), line


def test_wcwidth_is_imported_only_for_progress_bars() -> None:
    loaded = run(
        "import sys, swarmpy.client, swarmpy.cli.service.wait, swarmpy.deploy.runner; print('wcwidth' in sys.modules)"
    )
    assert loaded == "False\n"


NEVER_NEEDED = (
    *("cryptography", "structlog", "wcwidth", "yaml"),
    *("swarmpy.client.results", "swarmpy.model.validate", "swarmpy.compose", "swarmpy.util.template.syntax"),
)


@pytest.mark.parametrize(
    ("modules", "unneeded"),
    [
        pytest.param("cli.service.ls client.services", ("swarmpy.model.cluster.node",), id="service ls"),
        pytest.param("cli.stack.group client.services client.tasks client.nodes", (), id="stack ps"),
        pytest.param("cli.container.ls client.containers client.local", ("swarmpy.model.workload.service",), id="ps"),
        pytest.param("cli.service.logs client.log_search", ("swarmpy.model.spec.service_spec",), id="service logs"),
    ],
)
def test_frequent_commands_import_no_unneeded_modules(modules: str, unneeded: tuple[str, ...]) -> None:
    """`modules` are the command's own module and those of the client's calls that it makes."""
    names = ", ".join(f"swarmpy.{name}" for name in ("cli.main", "client.client", *modules.split()))
    loaded = run(f"import sys, {names}; print(*sys.modules)").split()
    assert {*NEVER_NEEDED, *unneeded}.isdisjoint(loaded), {*NEVER_NEEDED, *unneeded}.intersection(loaded)
