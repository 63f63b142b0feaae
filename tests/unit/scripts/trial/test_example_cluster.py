"""The programs and files of examples/postgres-cluster. `python -m scripts.trial.failover` runs the cluster itself."""

from __future__ import annotations

import importlib
import io
import itertools
import json
import runpy
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from scripts.trial.imitations import CLUSTER
from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.primary import has_primary_check


@pytest.fixture
def member(monkeypatch, tmp_path):
    """The modules that need no libraries, as the member db-2 with its volume in `tmp_path`."""
    monkeypatch.syspath_prepend(CLUSTER)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setenv("MEMBERS_NETWORK", "net")
    names = ("config", "etcd", "files", "layout", "rules", "status", "web")
    modules = SimpleNamespace(**{name: importlib.import_module(f"member.{name}") for name in names})
    monkeypatch.setattr(modules.layout, "own_name", lambda: "db-2")
    monkeypatch.setattr(modules.layout, "VOLUME", tmp_path)
    monkeypatch.setattr(modules.layout, "DATABASE", tmp_path / "pgdata")
    return modules


@pytest.fixture
def supervisor(member, monkeypatch, tmp_path):
    """The supervisor's module, for a member with a database. Its PostgreSQL replays nothing and refuses logins."""
    postgres = SimpleNamespace(is_being_repaired=bool, replayed_segment=str, accepts_login=bool)
    monkeypatch.setitem(sys.modules, "member.postgres", postgres)  # the real one needs the image's libraries
    module = importlib.import_module("member.supervisor")
    monkeypatch.setattr(module, "postgres", postgres)
    monkeypatch.setattr(module, "_reaches_primary", lambda password: True)
    monkeypatch.setattr(module, "_have_peers_a_quorum", lambda: True)
    monkeypatch.setattr(module, "_POLL_S", 0)
    monkeypatch.setattr(module.Supervisor, "_start_patroni", lambda self: None)
    monkeypatch.setattr(member.rules, "STRANDED_S", 0)
    for name in ("ETCD", "REBUILDING", "LAST_SETUP", "PUBLISHED"):
        monkeypatch.setattr(member.layout, name, tmp_path / name.lower())
    member.layout.DATABASE.mkdir()
    (member.layout.DATABASE / "PG_VERSION").touch()
    return module


@pytest.mark.parametrize("variant", ["compose.yaml", "single.yaml"])
def test_a_project_includes_either_variant_with_its_own_settings(tmp_path, variant):
    (tmp_path / ".env").write_text(f"POSTGRES_USER=notes\nCOMPOSE_PROJECT_NAME=notes\nDATABASE={variant}")
    (tmp_path / "db.yaml").write_text("services: {db: {command: postgres -c work_mem=8MB}}")
    (tmp_path / "compose.yaml").write_text(f"include: [{{path: ['{CLUSTER}/$DATABASE', db.yaml]}}]")
    loaded = load([str(tmp_path / "compose.yaml")], {}, stdin=io.StringIO)
    stack = convert(loaded.document, "notes", directory=loaded.directory, environ=loaded.variables)
    assert (*loaded.found, *stack.remarks) == ()
    (spec,) = (service.spec for service in stack.services)
    assert spec.name == "notes_db" and spec.task.container.args[-1] == "work_mem=8MB"
    assert {"POSTGRES_USER=notes", "POSTGRES_DB=notes"} <= set(spec.task.container.env)
    assert has_members(spec) == has_primary_check(spec) == (variant == "compose.yaml")


def test_nothing_new_is_created_while_a_member_is_silent_or_has_data(member):
    rules = member.rules
    kinds = [None, *itertools.starmap(rules.MemberState, itertools.product((False, True), repeat=2))]
    for states in itertools.product(kinds, repeat=3):
        known = [state for state in states if state is not None]
        has_joined, has_database = any(s.has_joined for s in known), any(s.has_database for s in known)
        start = rules.choose_etcd_start(states)
        assert (start is rules.EtcdStart.FORM) == (len(known) == 3 and not has_joined)
        assert (start is rules.EtcdStart.JOIN) == has_joined
        assert rules.needs_new_database(states) is (False if has_database else len(known) == 3 or None)


def test_a_standby_is_stranded_only_without_progress(member):
    progress = member.rules.StandbyProgress(0)
    assert not progress.is_stranded(59, "")
    assert not progress.is_stranded(100, "0002")
    assert not progress.is_stranded(130, "0001")
    assert progress.is_stranded(160, "0002"), "it has only repeated its recovery"
    progress.reset(160)
    assert not progress.is_stranded(161, "0002")


def test_settings_are_read_from_the_command(member):
    parse = member.rules.parse_settings
    assert parse(["-c", "a=1 2", "-cB=x=y", "--work-mem="]) == {"a": "1 2", "b": "x=y", "work_mem": ""}
    for arguments in (["-c"], ["-N", "5"], ["a=1"]):
        with pytest.raises(ValueError, match="write each setting as"):
            parse(arguments)


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        ({"role": "primary", "replication": [{"sync_state": "async"}, {"sync_state": "quorum"}]}, ""),
        ({"role": "primary", "replication": [{"sync_state": "async"}]}, "the primary cannot commit"),
        ({"role": "primary"}, "the primary cannot commit"),
        ({"role": "replica", "replication_state": "streaming", "quorum_standby": True}, ""),
        ({"role": "replica", "replication_state": "streaming"}, "this standby is catching up"),
        ({"role": "replica", "quorum_standby": True}, "this standby does not follow a primary"),
        ({"role": "primary", "state": "stopped"}, "PostgreSQL is not running (stopped)"),
    ],
)
def test_readiness(member, status, problem):
    assert member.status.why_not_ready({"state": "running"} | status).partition(",")[0] == problem


@pytest.mark.parametrize(
    ("own", "changes"),
    [([{"clientURLs": ["http://db-2.net:2379"]}], ["remove", "add"]), ([{}], []), ([], ["add"])],
    ids=["lost its data", "never started", "removed"],
)
def test_a_member_without_etcd_data_joins_as_a_new_one(member, monkeypatch, own, changes):
    rows = [{"ID": "1", "peerURLs": ["http://db-1.net:2380"], "clientURLs": ["http://db-1.net:2379"]}]
    rows += [{"ID": "2", "peerURLs": ["http://db-2.net:2380"], **row} for row in own]
    calls = []

    def call(host, port, path, body):
        calls.append((path.rpartition("/")[2], body))
        return {"members": rows}

    monkeypatch.setattr(member.web, "call", call)
    member.etcd.make_room("db-1.net")
    bodies = {"remove": {"ID": "2"}, "add": {"peerURLs": ["http://db-2.net:2380"]}}
    assert calls == [("list", {"linearizable": True}), *((change, bodies[change]) for change in changes)]


def test_a_database_appears_only_when_it_is_complete_and_is_never_deleted(member):
    with pytest.raises(OSError, match="interrupted"), member.files.new_database() as path:
        path.mkdir()
        (path / "half").touch()
        raise OSError("interrupted")
    assert not member.files.has_database()
    with member.files.new_database() as path:
        path.mkdir()
        (path / "PG_VERSION").write_text("17\n")
    assert member.files.major_version() == "17"
    assert [file.name for file in member.files.set_database_aside().iterdir()] == ["PG_VERSION"]
    assert not member.files.has_database()


def test_commits_are_synchronous_and_patroni_never_creates_a_database(member):
    settings = {"max_connections": "200", "work_mem": "8MB"}
    shared, local = member.config.shared(settings), member.config.local("10.0.0.2", "password", settings)
    assert shared["synchronous_mode"] == "quorum" and shared["synchronous_mode_strict"]
    assert shared["loop_wait"] + 2 * shared["retry_timeout"] <= shared["ttl"]
    assert shared["postgresql"]["parameters"] == {"max_connections": "200"}
    assert local["postgresql"]["parameters"]["work_mem"] == "8MB"
    assert "bootstrap" not in local


@pytest.mark.parametrize("setting", ["synchronous_commit=off", "Synchronous-Commit=local", "fsync=0", "fsync=OFF"])
def test_settings_that_lose_acknowledged_writes_are_refused(member, setting):
    with pytest.raises(ValueError, match="can lose acknowledged writes"):
        member.rules.parse_settings(["-c", setting])
    assert len(member.rules.parse_settings(["--fsync=ON", "--synchronous-commit=remote_apply"])) == 2


@pytest.mark.parametrize(
    ("settings", "variable", "accepts_login", "is_rebuilt"),
    [
        ({}, "UNRELATED", False, True),
        ({"shared_preload_libraries": "typo"}, "UNRELATED", False, False),
        ({}, "POSTGRES_USER", False, False),
        ({}, "POSTGRES_IMAGE", False, False),
        ({"work_mem": "8MB"}, "UNRELATED", True, True),
    ],
)
def test_a_stranded_standby_is_rebuilt_unless_its_new_settings_may_be_the_cause(
    member, supervisor, monkeypatch, settings, variable, accepts_login, is_rebuilt
):
    def poll_once(settings, **status):
        monkeypatch.setattr(member.status, "patroni_status", iter([{"role": "replica", **status}]).__next__)
        with pytest.raises(StopIteration):
            supervisor.Supervisor(settings)._watch("password")

    poll_once({}, state="running", replication_state="streaming")
    monkeypatch.setenv(variable, "other")
    supervisor.postgres.accepts_login = lambda: accepts_login
    poll_once(settings, state="start failed")
    assert member.files.has_database() != is_rebuilt


def test_only_a_member_with_changed_settings_replaces_the_shared_ones(member, supervisor, monkeypatch, tmp_path):
    keys = {}
    for name, function in {"put": keys.__setitem__, "put_if_missing": keys.setdefault, "get": keys.get}.items():
        monkeypatch.setattr(member.etcd, name, function)

    def start(name, connections):
        monkeypatch.setattr(member.layout, "PUBLISHED", tmp_path / name)
        supervisor.Supervisor({"max_connections": connections})._publish_config()
        return json.loads(keys[member.config.SHARED_CONFIG_KEY])["postgresql"]["parameters"]["max_connections"]

    assert start("db-1", "100") == start("db-2", "100") == "100"
    assert start("db-1", "200") == "200"
    assert start("db-2", "100") == "200", "a member that the update has not reached restarts"
    assert start("db-3", "100") == "200", "such a member starts on a new server"
    assert start("db-1", "100") == "100", "the update is rolled back"


@pytest.mark.parametrize(("status", "is_kept"), [(2, False), (-9, True)])
def test_etcd_keeps_its_data_if_it_was_killed(member, supervisor, status, is_kept):
    member.layout.ETCD.mkdir()
    running = supervisor.Supervisor({})
    running._processes["etcd"] = SimpleNamespace(poll=lambda: status, returncode=status)
    with pytest.raises(SystemExit, match="etcd has exited"):
        running._pause()
    assert member.layout.ETCD.exists() == is_kept


def test_a_clone_notices_that_its_source_is_gone(member, monkeypatch):
    commands = []
    monkeypatch.setattr(subprocess, "call", lambda command: commands.append(command) or Path(command[-1]).mkdir())
    monkeypatch.setattr(sys, "argv", ["clone", "--scope=db", "--connstring=host=10.0.0.1 port=5432"])
    runpy.run_module("member.clone", run_name="__main__")
    ((*_, source, _, _),) = commands
    assert {"host=10.0.0.1", "keepalives_idle=10", "keepalives_count=3"} <= set(source.split())
