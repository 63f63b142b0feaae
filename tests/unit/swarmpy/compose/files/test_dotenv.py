"""Parsing of env files in Compose's syntax."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.dotenv import read_variables
from swarmpy.compose.files.load import LoadedStack, load
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError


def read(tmp_path: Path, text: str, **environ: str) -> dict[str, str]:
    file = tmp_path / "env"
    file.write_text(text, encoding="utf-8")
    return read_variables(file, environ)


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=b c ", "b c"),
        ("A = b", "b"),
        ("  export A=b", "b"),
        ("A: b", "b"),
        ("A=", ""),
        ("A=b # c", "b"),
        ("A= # c", ""),
        ("A=b#c", "b#c"),
        ("A=d\"e'", "d\"e'"),
        ("A=b\\n", "b\\n"),
        ("A=$OUT", "there"),
        ("A=${NOPE:-c}d", "cd"),
        ("A=a$$b", "a$b"),
        ("A='b # c' # d", "b # c"),
        ("A='$OUT\\n'", "$OUT\\n"),
        ("A='it\\'s'", "it's"),
        ('A="b # c"# d', "b # c"),
        ('A="${OUT} here"', "there here"),
        ('A="\\"b\\"\\t\\\\n\\n\\$OUT \\d"', '"b"\t\\n\n$OUT \\d'),
        ('A="b\nc"', "b\nc"),
        ("A='{\n}'", "{\n}"),
    ],
)
def test_values(tmp_path: Path, line: str, value: str) -> None:
    assert read(tmp_path, f"\ufeff# first\n\n{line}\nZ=1", OUT="there") == {"A": value, "Z": "1"}


def test_values_interpolate_earlier_lines_unless_the_environment_overrides(tmp_path: Path) -> None:
    text = "BASE=/srv\nDATA=${BASE}/data\nOUT=here\nCOPY=$OUT\nOUT\nNOPE\n"
    assert read(tmp_path, text, OUT="there") == {
        "BASE": "/srv",
        "DATA": "/srv/data",
        "OUT": "there",
        "COPY": "there",
    }


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("A=1\n\nB C=2", "env:3: expected NAME=value"),
        ("=1", "env:1: expected NAME=value"),
        ("A='1\n2'\nB='c", "env:3: expected NAME=value"),
        ('A="b" c', "env:1: expected NAME=value"),
        ("A=1\nB=$", 'env:2: B: the value has a "$" without a name'),
        ("A=${NOPE?say it}", "env:1: A: the variable NOPE is not set: say it"),
    ],
)
def test_errors_name_file_and_line(tmp_path: Path, text: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        read(tmp_path, text)
    assert sentence in caught.value.message


def test_unreadable_file_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="cannot read environment file"):
        read_variables(tmp_path / "nope", {})


def stack(tmp_path: Path, text: str, **environ: str) -> ConvertedStack:
    file = tmp_path / "c.yaml"
    file.write_text(text)
    loaded = load([str(file)], environ, stdin=io.StringIO)
    return convert(loaded.document, "s", directory=loaded.directory, environ=loaded.variables)


def test_env_files_and_bare_variables_see_dot_env(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("HOST=db # pinned\nKEY=from file\n")
    (tmp_path / "a.env").write_text("URL=http://$HOST:$PORT\nA=1\nPORT=8 # the file's\n")
    (tmp_path / "b.env").write_text("B=$A$MISSING\n")
    text = "services: {a: {image: x, env_file: [a.env, b.env], environment: [KEY, HOST, PORT=80], deploy: {}}}"
    found = stack(tmp_path, text, KEY="from outside")
    env = found.services[0].spec.task.container.env
    assert env == ("URL=http://db:80", "A=1", "PORT=80", "B=$A$MISSING", "KEY=from outside", "HOST=db")
    assert found.remarks == (
        f"{tmp_path}/c.yaml:1: services.a.env_file reads URL from a.env as Compose does, expanding variables and"
        " removing quotes and comments; Docker reads values verbatim",
    )


@pytest.mark.parametrize(
    ("env_file", "sentence"),
    [
        ("{required: false}", "an env_file needs a path"),
        ("{path: .env, format: odd}", "unknown format odd for .env"),
    ],
)
def test_invalid_env_file_values_are_rejected(tmp_path: Path, env_file: str, sentence: str) -> None:
    with pytest.raises(SwarmError, match=f"services.a.env_file: {sentence}"):
        stack(tmp_path, f"services: {{a: {{image: x, env_file: {env_file}}}}}")


def test_unset_variables_in_dot_env_warn(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("A=$NOPE\n")
    (tmp_path / "c.yaml").write_text("x-a: $A")
    (remark,) = load([str(tmp_path / "c.yaml")], {}, stdin=io.StringIO).found
    assert "the variable NOPE is not set" in str(remark)


def test_the_long_form_of_env_file(tmp_path: Path) -> None:
    (tmp_path / "raw.env").write_text('A="$HOME" # 1\nFROM_OUTSIDE\n')
    files = "[{path: raw.env, format: raw}, {path: gone.env, required: false}]"
    document = parse(f"services: {{a: {{image: x, env_file: {files}}}}}", "c.yaml")
    (service,) = convert(document, "s", directory=tmp_path, environ={"FROM_OUTSIDE": "yes"}).services
    assert service.spec.task.container.env == ('A="$HOME" # 1', "FROM_OUTSIDE=yes")


@pytest.mark.parametrize(
    ("line", "value", "said"),
    [
        ("A=$2y$10$abc", "$2y$10$abc", 'A is used verbatim: the value has a "$" without a name'),
        ('A="b" c', '"b" c', "A is used verbatim: its quotes do not enclose the whole value"),
        ("A=${B:?say it}", "${B:?say it}", "A is used verbatim: the variable B is not set: say it"),
        ("A=pass$word", "pass", "A: the variable word is not set: defaulting to an empty string; put single quotes"),
        ("A='pass$word'", "pass$word", ""),
    ],
)
def test_invalid_dot_env_lines_are_not_errors(tmp_path: Path, line: str, value: str, said: str) -> None:
    """Docker's `stack deploy` does not read it: it may be a script, or have what only an `env_file` is for."""
    (tmp_path / ".env").write_text(f"set -a\nif true; then\n{line}\nfi\n")
    file = tmp_path / "c.yaml"

    def loaded(text: str, **environ: str) -> LoadedStack:
        file.write_text(text)
        return load([str(file)], environ, stdin=io.StringIO)

    found = loaded("x-a: $A\nx-b: ${A}")
    assert found.document.to_python() == {"x-a": value, "x-b": value}
    assert [str(one).partition(": ")[::2] for one in found.found] == (
        [(f"{tmp_path}/.env:3", str(found.found[0]).partition(": ")[2])] if said else []
    )
    assert all(said in str(one) for one in found.found)
    assert loaded("x-a: $$A").found == () == loaded("x-a: $A", A="mine").found


def test_unreadable_dot_env_is_ignored(tmp_path: Path) -> None:
    (tmp_path / ".env").write_bytes(b"A=\xff\xfe\x00\x81\n")
    (tmp_path / "c.yaml").write_text("x-a: b")
    (remark,) = load([str(tmp_path / "c.yaml")], {}, stdin=io.StringIO).found
    assert remark.is_remark and ".env:1: is ignored: cannot read environment file" in str(remark)


def test_blank_env_file_values_stay_blank(tmp_path: Path) -> None:
    (tmp_path / "a.env").write_text("A=\nB=\nC=\nD\nE=\n")
    text = "services: {a: {image: x, env_file: a.env, environment: {C: c}}}"
    found = stack(tmp_path, text, A="1", B="2", C="3", D="4")
    assert found.services[0].spec.task.container.env == ("A=", "B=", "C=c", "D=4", "E=")
    assert not found.remarks
