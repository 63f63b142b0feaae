"""The environment variables of exec processes."""

from __future__ import annotations

import pytest

from swarmpy.worker.standalone.exec_process import build_exec_env

PRESENT = ("PATH=/bin", "HOME=/root", "A=1")


@pytest.mark.parametrize(
    ("chosen", "wanted", "home"),
    [
        ((), (), "/home/app"),
        (("HOME=/root",), (), "/root"),
        ((), ("HOME=/w",), "/w"),
        (("HOMEPAGE=x",), (), "/home/app"),
    ],
)
def test_home_follows_the_exec_user_unless_set_explicitly(
    chosen: tuple[str, ...], wanted: tuple[str, ...], home: str
) -> None:
    found = build_exec_env(PRESENT, chosen, wanted, home="/home/app")
    assert found == {"PATH": "/bin", "HOME": home, "A": "1"}


def test_tty_sets_term_and_requested_variables_win() -> None:
    found = build_exec_env(PRESENT, (), ("A=2", "TERM=dumb"), tty=True)
    assert found == {"PATH": "/bin", "HOME": "/root", "A": "2", "TERM": "dumb"}
    assert build_exec_env(PRESENT, (), (), tty=True)["TERM"] == "xterm"


def test_empty_home_is_replaced_as_runc_does() -> None:
    assert build_exec_env(PRESENT, (), ("HOME=",))["HOME"] == "/root"
    assert build_exec_env(PRESENT, (), ("HOME=",), home="/home/app")["HOME"] == "/home/app"
    assert build_exec_env(PRESENT, ("HOME=",), (), home="/home/app")["HOME"] == "/home/app"
