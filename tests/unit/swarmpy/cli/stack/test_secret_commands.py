"""Running the commands that print secrets."""

import io
import os
import select
import signal

import pytest

from swarmpy.cli.console import PromptingConsole, SessionConsole
from swarmpy.cli.output.board import StatusBoard
from swarmpy.cli.session import Session
from swarmpy.compose.configs_secrets import SecretCommand, load_data
from swarmpy.compose.convert import convert
from swarmpy.compose.files.tree import parse
from swarmpy.deploy.secret_commands import read_output, run_secret_commands
from swarmpy.errors import SwarmError


class Terminal(io.StringIO):
    def isatty(self):
        return True


def new_session(stdin=io.StringIO):
    out = io.StringIO()
    return Session(out=out, err=out, environ={"PATH": os.environ["PATH"], "TOKEN": "t"}, stdin=stdin)


def read(command, timeout_s=None):
    session = new_session()
    return read_output(SessionConsole(session), session.environ, command, timeout_s)


async def run(session, data, *, is_allowed):
    board = StatusBoard(session, quiet=False, console=PromptingConsole(session))
    return await run_secret_commands(board, session.environ, data, is_allowed=is_allowed)


def declared(directory, command):
    return convert(
        parse(f"secrets: {{db: {{x-command: {command}}}}}", "c.yaml"), "s", directory=directory, environ={}
    ).data


@pytest.mark.parametrize(
    "value",
    [
        b"pa$$word ${HOME} $(id) `id` {{.Task.ID}}",
        b"\"a\" 'b' \\n",
        b" one\r\n\ntwo \n",
        "пароль🔑".encode(),
    ],
)
async def test_output_is_unchanged_except_for_one_final_newline(tmp_path, value):
    (tmp_path / "value").write_bytes(value + b"\n")
    data = await run(new_session(), declared(tmp_path, "cat value"), is_allowed=True)
    assert [one.spec.data for one in load_data(data)] == [value]


@pytest.mark.parametrize("value", [b"\xff\n", b"a\0\n", b"AAAA\n-----END OPENSSH PRIVATE KEY-----\n"])
async def test_binary_data_and_ssh_keys_keep_their_last_byte(tmp_path, value):
    """OpenSSH cannot load a key without it (coolify#9438)."""
    (tmp_path / "value").write_bytes(value)
    data = await run(new_session(), declared(tmp_path, "cat value"), is_allowed=True)
    assert [one.spec.data for one in load_data(data)] == [value]


def test_newline_of_a_windows_program_is_removed_whole(tmp_path):
    assert read(SecretCommand(("printf", r"token\r\n"), tmp_path)) == b"token"


def test_arguments_are_not_expanded_and_the_environment_is_passed(tmp_path):
    assert read(SecretCommand(("echo", "$TOKEN;*"), tmp_path)) == b"$TOKEN;*"
    assert read(SecretCommand(("printenv", "TOKEN"), tmp_path)) == b"t"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("echo",), "printed nothing"),
        (("cat",), "printed nothing"),
        (("false",), "exited with status 1"),
        (("sh", "-c", "echo part; kill -9 $$"), "was killed by signal 9"),
        (("yes",), "printed more than a secret can hold"),
        (("no-such-vault",), r"cannot be run \(no-such-vault: no such file or directory\): install it"),
    ],
)
def test_failure_has_its_cause(tmp_path, arguments, message):
    with pytest.raises(SwarmError, match=message):
        read(SecretCommand(arguments, tmp_path))


def test_missing_directory_is_named(tmp_path):
    with pytest.raises(SwarmError, match=r"gone: no such file or directory\): check the directory"):
        read(SecretCommand(("echo", "a"), tmp_path / "gone"))


@pytest.mark.parametrize("redirection", ["", ">&-"])
def test_hanging_command_is_killed_with_its_children(tmp_path, redirection):
    os.mkfifo(tmp_path / "held")
    reader = os.open(tmp_path / "held", os.O_RDONLY | os.O_NONBLOCK)
    (tmp_path / "held").write_bytes(b"")  # EOF needs a past writer, and a slow shell may be killed before it is one
    command = SecretCommand(("sh", "-c", f"exec 3>held {redirection}; sleep 100 & wait"), tmp_path)
    with pytest.raises(SwarmError, match=r"did not finish within 0\.5 s"):
        read(command, timeout_s=0.5)
    assert select.select([reader], [], [], 10)[0], "the last writer has closed it"
    os.close(reader)


def test_agent_that_a_command_leaves_running_is_neither_awaited_nor_killed(tmp_path):
    pid = int(read(SecretCommand(("sh", "-c", "sleep 100 & echo $!"), tmp_path)))
    os.kill(pid, signal.SIGKILL)  # raises if it is gone


@pytest.mark.parametrize("answer", ["y", "n", ""])
async def test_user_at_a_terminal_sees_the_whole_command_and_decides(tmp_path, answer):
    session = new_session(lambda: Terminal(f"{answer}\n"))
    data = declared(tmp_path, r'[sh, -c, "touch ran; echo a # \e[2K"]')
    if answer == "y":
        assert (await run(session, data, is_allowed=False))[0].text == "a"
    else:
        with pytest.raises(SwarmError, match="were not allowed"):
            await run(session, data, is_allowed=False)
    assert r"touch ran; echo a # \x1b[2K" in session.out.getvalue()
    assert (tmp_path / "ran").exists() == (answer == "y")
