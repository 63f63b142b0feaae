"""Context URLs, their storage, and the choice of a context."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.client.contexts import ContextStore, SshHost, parse_context
from swarmpy.client.ssh import exit_error, ssh_arguments
from swarmpy.errors import Code, SwarmError


def test_url_lists_hosts_that_inherit_the_user() -> None:
    context = parse_context("prod", "ssh://ann@m1,m2:2222,bob@corp.example@[fd00::1]:22/srv/swarmpy")
    assert context.hosts == (
        SshHost("m1", "ann"),
        SshHost("m2", "ann", 2222),
        SshHost("fd00::1", "bob@corp.example", 22),
    )
    assert context.state_dir == "/srv/swarmpy"
    assert parse_context("prod", context.url) == context


@pytest.mark.parametrize(
    "url",
    [
        *("unix://m1", "m1", "ssh://", "ssh://m1,", "ssh://@m1", "ssh://m1:0", "ssh://m1:65536", "ssh://[1:2]"),
        *("ssh://-v", "ssh://-v@m1", "ssh://ann@-v", "ssh://m1 m2", "ssh://m1;true", "ssh://$(true)", "ssh://m1\n"),
        *("ssh://%h", "ssh://m1/a b", "ssh://m1/$HOME", "ssh://m1?x=y", "ssh://é", "ssh://" + "m" * 3000),
        "ssh://" + ",".join(f"m{number}" for number in range(10)),
    ],
    ids=lambda url: url[:20],
)
def test_malformed_url_is_rejected(url: str) -> None:
    with pytest.raises(SwarmError) as raised:
        parse_context("prod", url)
    assert raised.value.code is Code.INVALID_ARGUMENT


def test_ipv6_address_without_brackets_gets_a_hint() -> None:
    with pytest.raises(SwarmError, match=r"in brackets: root@\[fd00::1\]$"):
        parse_context("prod", "ssh://root@fd00::1")


def test_password_is_rejected_without_being_shown() -> None:
    with pytest.raises(SwarmError, match="cannot contain a password") as raised:
        parse_context("prod", "ssh://ann:hunter2@m1")
    assert "hunter2" not in raised.value.message


@given(st.text("am1-@:,/[] ;$`'\"\\\n%=", max_size=8))
def test_accepted_text_is_never_an_option_or_shell_code(text: str) -> None:
    try:
        context = parse_context("prod", f"ssh://{text}")
    except SwarmError:
        return
    for word in filter(None, (context.state_dir, *(part for host in context.hosts for part in (host.name, host.user)))):
        assert shlex.quote(word) == word
        assert not word.startswith("-")


def test_host_and_command_follow_the_end_of_options() -> None:
    arguments = ssh_arguments(SshHost("m1", "ann", 2222), Path("/tmp/50%/ssh"), (), ("swarmpy", "a b"))
    assert arguments[-9:] == ["-S", "/tmp/50%%/ssh", "-l", "ann", "-p", "2222", "--", "m1", "swarmpy 'a b'"]


def test_error_shows_the_last_line_of_ssh_without_control_characters() -> None:
    error = exit_error(SshHost("m1"), 255, "Welcome\n\x1bssh: Connection timed out.\r\n", was_connected=False)
    assert error.message == "cannot connect (ssh: Connection timed out): check that `ssh m1` works"
    assert not error.retryable


@pytest.mark.parametrize(
    ("name", "state_dir", "environ", "expected"),
    [
        (None, None, {}, "current"),
        (None, None, {"SWARMPY_STATE_DIR": "/s"}, "default"),
        (None, None, {"SWARMPY_STATE_DIR": "/s", "SWARMPY_CONTEXT": "variable"}, "variable"),
        (None, Path("/s"), {"SWARMPY_CONTEXT": "variable"}, "default"),
        ("flag", None, {"SWARMPY_CONTEXT": "variable"}, "flag"),
    ],
)
def test_precedence(tmp_path: Path, name, state_dir, environ, expected) -> None:
    store = ContextStore({"HOME": str(tmp_path), **environ})
    store.create(parse_context("current", "ssh://m1"))
    store.use("current")
    assert store.selected_name(name, state_dir) == expected


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff", b'{"url": "ssh://-v"}'])
def test_damaged_context_is_an_error_and_can_be_removed(tmp_path: Path, content: bytes) -> None:
    store = ContextStore({"XDG_CONFIG_HOME": str(tmp_path)})
    store.create(parse_context("prod", "ssh://m1"))
    store.use("prod")
    (tmp_path / "swarmpy/contexts/prod.json").write_bytes(content)
    with pytest.raises(SwarmError, match="is not a valid context"):
        store.select()
    store.remove("prod", force=True)
    assert (store.select(), store.names()) == (None, [])
