"""Shell tab completion."""

from __future__ import annotations

import io

import pytest
from click.shell_completion import BashComplete

from swarmpy.cli.main import cli
from swarmpy.cli.session import Session
from tests.unit.swarmpy.cli.conftest import Shell


def offered(shell: Shell, line: str) -> list[str]:
    """Return what completes the last word of `line`, empty if that ends with a space; files are `type:file`."""
    *words, incomplete = line.split(" ")
    session = Session(out=io.StringIO(), err=io.StringIO(), environ={}, state_dir=shell.state_dir)
    found = BashComplete(cli, {"obj": session}, "swarmpy", "_SWARMPY_COMPLETE").get_completions(words[1:], incomplete)
    return [item.value if item.type == "plain" else f"type:{item.type}" for item in found]


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("swarmpy serv", ["service"]),
        ("swarmpy vol", ["volume"]),
        ("swarmpy service ro", ["rollback"]),
        ("swarmpy volume i", ["import", "inspect"]),
        ("swarmpy service create --health-ht", ["--health-http"]),
        ("swarmpy service update --update-order ", ["start-first", "stop-first"]),
        ("swarmpy service rm ", ["api", "web"]),
        ("swarmpy service rm api w", ["web"]),
        ("swarmpy service logs w", ["web"]),
        ("swarmpy node inspect ", ["self", "n1"]),
        ("swarmpy run --network ", ["bridge", "host", "none"]),
        ("swarmpy run --env-file ", ["type:file"]),
        ("swarmpy stack deploy --compose-file ", ["type:file"]),
    ],
)
def test_commands_flags_and_names_are_completed(manager: Shell, line: str, names: list[str]) -> None:
    for name in ("web", "api"):
        assert manager(f"swarmpy service create --process -d --name {name} sleep 1000").status == 0
    assert offered(manager, line) == names


def test_secret_names_are_completed(manager: Shell) -> None:
    assert manager(f"swarmpy secret create password {__file__}").status == 0
    assert offered(manager, "swarmpy secret rm p") == ["password"]


def test_completion_is_empty_and_silent_without_a_node(shell: Shell) -> None:
    assert offered(shell, "swarmpy service rm ") == []


@pytest.mark.parametrize("kind", ["bash", "zsh", "fish"])
def test_completion_script_invokes_swarmpy(shell: Shell, kind: str) -> None:
    done = shell(f"swarmpy completion {kind}")
    assert (done.status, done.err) == (0, "")
    assert "_SWARMPY_COMPLETE" in done.out
