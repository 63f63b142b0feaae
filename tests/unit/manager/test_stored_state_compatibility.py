"""Tests of reading state stored by earlier releases; tests/testdata/states has one directory per format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from scripts.keep_state import NODE, ROWS, SAVED, dump_rows, read_state, read_unlock_key
from swarmpy.manager.recovery.source import read_file
from swarmpy.manager.store.tables import NEWER_STATES, SERVICES, TABLES
from swarmpy.model.spec.fields import fields_by_path, paths_in_use
from swarmpy.security import identity
from tests.support.release_states import STATES, level_of, missing_fields, unpack


@pytest.fixture(scope="module", params=STATES, ids=lambda path: path.name.partition(".")[0])
def kept(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory: Path = tmp_path_factory.mktemp("state")
    unpack(request.param, directory)
    return directory


def test_all_stored_rows_are_read_unchanged(kept: Path) -> None:
    stored, found = json.loads((kept / ROWS).read_text()), dump_rows(read_state(kept / NODE, read_unlock_key(kept)))
    assert missing_fields(stored, found) == []
    assert {table: found[table].keys() for table in stored} == {table: rows.keys() for table, rows in stored.items()}


def test_newest_archive_has_every_table_and_every_new_spec_field_of_its_level(tmp_path: Path) -> None:
    archive = max(STATES, key=level_of)
    unpack(archive, tmp_path)
    state, level = read_state(tmp_path / NODE, read_unlock_key(tmp_path)), level_of(archive)
    empty = [table for table in TABLES if table.level <= level and not state.rows(table).all()]
    assert empty == [NEWER_STATES], "only a halted swarm has reports of newer state"
    used = {path for service in state.rows(SERVICES).all() for path in paths_in_use(service.spec)}
    new = tuple(f"{path}." for path, row in fields_by_path().items() if row.level == level)
    assert {path for path, row in fields_by_path().items() if f"{path}.".startswith(new) and row.level <= level} <= used


def test_saved_snapshot_file_is_read(kept: Path) -> None:
    held = identity.load(kept / NODE)
    assert held is not None
    found = dump_rows(read_file(kept / SAVED, held.cluster_id).state)
    stored = json.loads((kept / ROWS).read_text())
    for table in stored.keys() & {"configs", "networks", "service_versions", "secrets", "payloads", "backup_targets"}:
        assert missing_fields(stored[table], found[table]) == []
