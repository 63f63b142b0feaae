"""Loading of stack files into one document: `extends`, `include`, profiles, paths and encodings."""

from __future__ import annotations

import codecs
import io
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from swarmpy.compose.files.load import LoadedStack, load
from swarmpy.errors import SwarmError


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ann")


def read(
    files: Mapping[str, str], *, environ: Mapping[str, str] | None = None, profiles: Sequence[str] = ()
) -> LoadedStack:
    """Write the files and return what the first one stands for."""
    for name, text in files.items():
        path = Path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return load([next(iter(files))], environ or {}, stdin=io.StringIO, profiles=profiles)


def services(files: Mapping[str, str], **given: Any) -> Any:
    return read(files, **given).document.to_python()["services"]


def test_service_inherits_from_the_one_it_extends(tmp_path: Path) -> None:
    main = """
services:
  web:
    extends: {file: common/base.yml, service: app}
    environment: {LEVEL: high}
    ports: !reset []
  batch: {extends: web, command: work}
"""
    base = """
services:
  app: {extends: {service: root}, environment: [LEVEL=low, A=1], volumes: ["./data:/data"], env_file: app.env}
  root: {image: "app:${TAG}", ports: ["80:80"]}
"""
    found = services({"c.yml": main, "common/base.yml": base}, environ={"TAG": "2"})
    web = {
        "image": "app:2",
        "environment": {"LEVEL": "high", "A": "1"},
        "volumes": [f"{tmp_path}/common/data:/data"],
        "env_file": f"{tmp_path}/common/app.env",
    }
    assert found == {"web": web, "batch": {**web, "command": "work"}}


@pytest.mark.parametrize(
    ("service", "sentence"),
    [
        ("extends: b", "c.yml:1: services.a.extends: there is no service b in c.yml"),
        ("extends: a", "services.a.extends: a extends a: a service cannot extend itself"),
        ("extends: {file: gone.yml, service: b}", "c.yml:1: cannot read stack file gone.yml: No such file"),
        ("extends: {file: other.yml}", "c.yml:1: services.a.extends: the key service is required"),
        ("extends: {file: other.yml, service: c}", "services.a.extends: there is no service c in other.yml"),
        ("extends: {file: other.yml, service: b}", "other.yml:1: services.b.extends: a extends b extends a"),
    ],
)
def test_invalid_extends_is_rejected(service: str, sentence: str) -> None:
    other = "services: {b: {extends: {file: c.yml, service: a}}}"
    with pytest.raises(SwarmError) as caught:
        read({"c.yml": f"services: {{a: {{{service}}}}}", "other.yml": other})
    assert sentence in caught.value.message


def test_included_files_have_their_own_paths_and_variables(tmp_path: Path) -> None:
    main = """
include:
  - db/compose.yml
  - {path: [more/one.yml, more/two.yml], env_file: more/my.env, project_directory: .}
services: {web: {image: web, depends_on: [db]}}
"""
    files = {
        "c.yml": main,
        "db/compose.yml": "services: {db: {image: 'db:${TAG}', volumes: ['./d:/d']}}\nnetworks: {back: }",
        "db/.env": "TAG=9\n",
        "more/one.yml": "services: {extra: {image: '${IMAGE}', volumes: ['./e:/e']}}",
        "more/two.yml": "services: {extra: {command: go}}",
        "more/my.env": "IMAGE=extra\n",
    }
    assert read(files).document.to_python() == {
        "services": {
            "db": {"image": "db:9", "volumes": [f"{tmp_path}/db/d:/d"]},
            "extra": {"image": "extra", "volumes": [f"{tmp_path}/e:/e"], "command": "go"},
            "web": {"image": "web", "depends_on": ["db"]},
        },
        "networks": {"back": None},
    }
    assert services(files, environ={"TAG": "1"})["db"]["image"] == "db:1"


@pytest.mark.parametrize(
    ("include", "sentence"),
    [
        ("[gone.yml]", "c.yml:1: cannot read stack file gone.yml"),
        ("[other.yml]", "c.yml:2: services.a is also defined in the included file other.yml: rename one"),
        ("[again.yml]", "again.yml:1: include: c.yml would include itself"),
        ("[{file: x}]", "c.yml:1: include: file is not a key of include"),
        ("other.yml", "c.yml:1: include: must be a list, not text"),
    ],
)
def test_invalid_include_is_rejected(include: str, sentence: str) -> None:
    files = {
        "c.yml": f"include: {include}\nservices: {{a: {{image: x}}}}",
        "other.yml": "services: {a: {image: y}}",
        "again.yml": "include: [c.yml]",
    }
    with pytest.raises(SwarmError) as caught:
        read(files)
    assert sentence in caught.value.message


def test_extension_keys_may_contain_foreign_dollar_signs() -> None:
    found = read({"c.yml": "x-a: {b: $(date)}\nx-c: $A\nservices: {a: }"}, environ={"A": "1"})
    assert found.document.to_python() == {"x-a": {"b": "$(date)"}, "x-c": "1", "services": {"a": None}}


PROFILES = """
services:
  web: {image: web, depends_on: {debug: {condition: service_started, required: false}}}
  debug: {image: debug, profiles: [dev, test]}
  tool: {image: tool, profiles: [tools], depends_on: [debug]}
"""


def test_profiles_enable_services() -> None:
    files = {"c.yml": PROFILES}
    assert services(files) == {"web": {"image": "web", "depends_on": {}}}
    assert services(files, profiles=["test"]).keys() == {"web", "debug"}
    assert services(files, environ={"COMPOSE_PROFILES": "tools, dev"}).keys() == {"web", "debug", "tool"}
    assert services(files, profiles=["*"]).keys() == {"web", "debug", "tool"}
    (fault,) = read(files, profiles=["tools"]).found
    assert str(fault) == "c.yml:5: services.tool.depends_on: debug is disabled by its profile: add --profile dev"


def test_paths_are_relative_to_the_file(tmp_path: Path) -> None:
    text = """
services:
  a:
    env_file: [x.env, {path: /y.env}]
    security_opt: [seccomp:profile.json, seccomp=unconfined, no-new-privileges]
    volumes: [".here:/h", "../up:/up", "~/.ssh:/s:ro", "name:/n", /anonymous, {type: bind, source: sub, target: /t}]
configs: {c: {file: ./c.conf}}
"""
    found = read({"deep/c.yml": text}).document.to_python()
    assert found["services"]["a"] == {
        "env_file": [f"{tmp_path}/deep/x.env", {"path": "/y.env"}],
        "security_opt": [f"seccomp:{tmp_path}/deep/profile.json", "seccomp=unconfined", "no-new-privileges"],
        "volumes": [
            f"{tmp_path}/deep/.here:/h",
            f"{tmp_path}/up:/up",
            "/home/ann/.ssh:/s:ro",
            "name:/n",
            "/anonymous",
            {"type": "bind", "source": f"{tmp_path}/deep/sub", "target": "/t"},
        ],
    }
    assert found["configs"] == {"c": {"file": f"{tmp_path}/deep/c.conf"}}


def test_working_directory_preserves_symlinks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "releases").mkdir()
    (tmp_path / "current").symlink_to("releases")
    monkeypatch.chdir(tmp_path / "current")
    files = {"c.yml": "services: {a: {volumes: ['.:/app']}}"}
    assert services(files, environ={"PWD": f"{tmp_path}/current"}) == {"a": {"volumes": [f"{tmp_path}/current:/app"]}}
    assert services(files, environ={"PWD": "/tmp"}) == {"a": {"volumes": [f"{tmp_path}/releases:/app"]}}


@pytest.mark.parametrize(
    "data",
    [
        "services: {é: }\r\n".encode("utf-8-sig"),
        codecs.BOM_UTF16_LE + "services: {é: }\r\n".encode("utf-16-le"),
        codecs.BOM_UTF16_BE + "services: {é: }".encode("utf-16-be"),
    ],
)
def test_boms_and_editor_encodings_are_accepted(data: bytes) -> None:
    Path("c.yml").write_bytes(data)
    Path(".env").write_bytes("A=é\n".encode("utf-16"))
    assert load(["c.yml"], {}, stdin=io.StringIO).document.to_python() == {"services": {"é": None}}
    piped = io.TextIOWrapper(io.BytesIO(data), encoding="utf-8")
    assert load(["-"], {}, stdin=lambda: piped).document.to_python() == {"services": {"é": None}}


@pytest.mark.parametrize("text", ["", "# nothing yet\n", "---\n", "{}"])
def test_empty_file_is_rejected(text: str) -> None:
    with pytest.raises(SwarmError, match=r"c.yml: the file is empty"):
        read({"c.yml": text})


def test_only_the_first_yaml_document_is_used() -> None:
    for other in ("services: {b: {image: y}}\n---\n", "{{- if .Values.more }}\n", "a: [\n"):
        loaded = read({"c.yml": f"---\nservices: {{a: {{image: x}}}}\n---\n{other}"})
        assert [*loaded.document.to_python()["services"]] == ["a"]
        assert [(fault.location.line, fault.is_remark) for fault in loaded.found] == [(3, True)]
    assert read({"c.yml": "services: {a: {image: x}}\n---\n# no more\n...\n"}).found == ()


def test_encoding_error_names_the_line() -> None:
    Path("c.yml").write_bytes("services:\n  a: {image: é}\n".encode("cp1252"))
    with pytest.raises(SwarmError, match=r"c.yml: line 2 has a character that is neither UTF-8 nor UTF-16: save it as"):
        load(["c.yml"], {}, stdin=io.StringIO)


def test_paths_in_a_pipe_are_relative_to_the_working_directory(tmp_path: Path) -> None:
    Path(".env").write_text("TAG=7\n")
    source, sink = os.pipe()
    os.write(sink, b"services: {web: {image: 'x:$TAG', volumes: ['./data:/data']}}\n")
    os.close(sink)
    loaded = load([f"/dev/fd/{source}"], {}, stdin=io.StringIO)  # as -c <(docker compose config) names it
    os.close(source)
    assert loaded.document.to_python()["services"]["web"] == {"image": "x:7", "volumes": [f"{tmp_path}/data:/data"]}
    assert loaded.directory == tmp_path
