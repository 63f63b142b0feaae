"""Which services get built-in dump commands. `tests/e2e/test_dump_scripts.py` runs them with real servers."""

import pytest
from msgspec.structs import replace

from swarmpy.model.deploys.required_levels import required_levels
from swarmpy.model.storage.dump_commands import DumpCommands, built_in_commands, dump_commands
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.validate import validate_service
from tests.unit.swarmpy.model.spec.test_autoscaling import spec_from

DUMP = "--mount src=db,dst=/db --backup-mode dump"


def service(image, flags=DUMP):
    spec = spec_from(flags)
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, image=image)))


@pytest.mark.parametrize(
    ("image", "flags", "program"),
    [
        ("postgres:18-alpine", DUMP, "pg_dumpall"),
        ("postgis/postgis:17-3.5", DUMP, "pg_dumpall"),
        ("pgvector/pgvector:pg17", DUMP, "pg_dumpall"),
        ("mysql:9", DUMP, "mysqldump"),
        ("mariadb:11", DUMP, "mariadb-dump"),
        ("built", f"{DUMP} --label {DATABASE_LABEL}=PG_VERSION=17.2", "pg_dumpall"),
        ("registry.example/db", DUMP.replace("/db", "/var/lib/postgresql/data"), "pg_dumpall"),
        ("registry.example/db", DUMP.replace("/db", "/var/lib/mysql"), "mysqldump"),
        ("registry.example/db", f"{DUMP} -e POSTGRES_PASSWORD_FILE=/run/secrets/db", "pg_dumpall"),
        ("registry.example/db", f"{DUMP} -e MYSQL_RANDOM_ROOT_PASSWORD=1", "mysqldump"),
    ],
)
def test_the_mode_is_enough_for_postgresql_mysql_and_images_built_on_them(image, flags, program):
    spec = service(image, flags)
    commands = dump_commands(spec)
    assert not validate_service(spec) and not spec.backup.dump_command
    assert commands.is_built_in and program in commands.dump[2]
    assert ("built-in dump commands", 14) in required_levels(spec)


@pytest.mark.parametrize("image", ["timescale/timescaledb:latest-pg17", "timescale/timescaledb-ha", "mongo", "nginx"])
def test_another_engine_needs_commands_or_the_mode_pause(image):
    (problem,) = validate_service(service(image))
    assert problem.path == "backup.mode" and "pause" in problem.message


def test_own_commands_win():
    spec = service("postgres", f"{DUMP} --backup-dump save --backup-restore load")
    assert dump_commands(spec) == DumpCommands(("save",), ("load",))
    assert not dump_commands(spec).is_built_in
    assert "built-in dump commands" not in dict(required_levels(spec))


def test_a_backup_of_files_has_no_commands_although_its_engine_has():
    spec = service("postgres", "--mount src=db,dst=/db --backup-keep 1d")
    assert dump_commands(spec) is None and built_in_commands(spec).is_built_in
