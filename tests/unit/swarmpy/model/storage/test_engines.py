"""The table of engines: which services are databases, and which get a volume without a `VOLUME`."""

import io
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.model.storage.engines import DATABASE_LABEL, database_base, runs_only_server, starts_network_server
from swarmpy.model.storage.image_volumes import engine_volumes
from swarmpy.model.workload.update_defaults import has_new_image_for_data, is_database


def spec_of(keys):
    loaded = load(["-"], {}, stdin=lambda: io.StringIO(f"{{services: {{db: {{{keys}}}}}, volumes: {{mine: }}}}"))
    return convert(loaded.document, "shop", directory=Path.cwd(), environ={}).services[0].spec


def built(env, command=(), digest="0"):
    spec = spec_of(f"image: 'swarmpy.internal/shop/db@sha256:{digest * 64}'")
    labels = spec.labels | {DATABASE_LABEL: database_base(env, command)}
    return replace(spec, labels=labels, omitted=replace(spec.omitted, is_image_built=True))


@pytest.mark.parametrize(
    ("image", "expected"),
    [("postgres:18", True), ("bitnami/postgresql", True), ("host:5000/mongo", True), ("acme/postgres-admin", False)],
)
def test_databases_by_name(image, expected):
    assert is_database(spec_of(f"image: '{image}'")) is expected


@pytest.mark.parametrize(
    ("image", "is_kept"),
    [
        ("redis", True),
        (f"docker.io/library/redis:8-alpine@sha256:{'0' * 64}", True),
        ("mirror.example.com/hub/library/redis:8", True),
        ("localhost:5000/redis:8", True),
        ("valkey/valkey:9", True),
        ("bitnami/redis", False),
        ("example.com/team/redis", False),
        ("redis/redisinsight", False),
    ],
)
def test_images_that_keep_their_data(image, is_kept):
    assert engine_volumes(spec_of(f"image: '{image}'")) == (["/data"] if is_kept else [])


@pytest.mark.parametrize(
    ("keys", "is_kept"),
    [
        ("command: --requirepass x", True),
        ("command: redis-server --save 60 1 --appendonly no", True),
        ("command: [redis-server, --save, '', --appendonly, 'yes']", True),
        ("command: [redis-server, --save, '', --save, '60 1']", True),
        ("command: [/etc/redis.conf, --save, '']", True),
        ("command: [sh, -c, 'exec redis-server --save $$SAVE']", True),
        ("command: [sh, -c, 'redis-server # it''s fine']", True),
        ("command: [sh, -eu, -c, 'exec redis-server --appendonly yes']", True),
        ("command: [sh, -c, 'sleep 1; /start']", True),
        ("command: python3 /start.py", True),
        ("command: [bash, -o, pipefail, -c, 'redis-cli ping']", False),
        ("entrypoint: /scripts/redis-start.sh", True),
        ("volumes: ['mine:/backups']", True),
        ("command: [redis-server, --save, '']", False),
        ("command: redis-server --save --appendonly no", False),
        ("command: [redis-server, /etc/redis.conf, --save, '', --appendonly, 'no']", False),
        ("command: [sh, -ec, 'redis-server --save \"\" --appendonly no']", False),
        ("command: [/bin/sh, -c, 'exec redis-server --save \"\"']", False),
        ("command: redis-cli -c -h redis monitor", False),
        ("command: sleep infinity", False),
        ("command: redis-sentinel /etc/sentinel.conf", False),
        ("command: redis-server /etc/sentinel.conf --sentinel", False),
        ("volumes: ['mine:/data/']", False),
        ("tmpfs: /data", False),
        ("x-swarmpy: {volume_affinity: none}", False),
    ],
)
def test_settings_with_which_redis_keeps_its_data(keys, is_kept):
    assert engine_volumes(spec_of(f"image: redis, {keys}")) == (["/data"] if is_kept else [])


def test_valkey_keeps_its_data_under_the_name_of_redis():
    assert engine_volumes(spec_of("image: valkey/valkey, command: redis-server")) == ["/data"]


def test_a_build_keeps_the_data_only_if_it_runs_the_server():
    assert engine_volumes(built([], ["redis-server", "/etc/redis.conf"])) == ["/data"]
    assert engine_volumes(built(["REDIS_VERSION=6.1"], ["php-fpm"])) == []


def test_a_label_of_release_0_6_describes_the_same_database():
    new = built(["PG_VERSION=17.2", "PGDATA=/data"], ["postgres"], digest="1")
    assert not has_new_image_for_data(built(["PG_VERSION=17.2"]), new)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("image: postgres", True),
        ("image: postgres, command: -c fsync=on", True),
        ("image: mariadb, command: mysqld --skip-name-resolve", True),
        ("image: mysql, command: --datadir=/data", True),
        ("image: redis, command: [sh, -eu, -c, 'exec redis-server']", True),
        ("image: redis, command: [sh, -c, 'redis-server & php worker.php']", False),
        ("image: postgres, command: psql -U postgres -f /jobs/purge.sql, volumes: ['mine:/jobs']", False),
        ("image: postgres, entrypoint: /import.sh, volumes: ['mine:/jobs']", False),
        ("image: acme/redis", False),
    ],
)
def test_services_that_run_only_a_database_server(keys, expected):
    assert runs_only_server(spec_of(keys)) is expected


def test_a_version_variable_does_not_make_an_application_a_database():
    application, database = built(["REDIS_VERSION=6.1"], ["php-fpm"]), built(["MYSQL_VERSION=9"], ["mysqld"])
    assert not is_database(application) and not runs_only_server(application)
    assert is_database(database) and runs_only_server(database)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("image: mariadb", True),
        ("image: bitnami/postgresql", True),
        ("image: postgres, command: postgres -c listen_addresses=*", True),
        ("image: redis, command: redis-server --port 6380 --bind 0.0.0.0", True),
        ("image: postgres, command: postgres -c listen_addresses=", False),
        ("image: mariadb, command: --skip-networking", False),
        ("image: mysql, command: --bind-address=127.0.0.1", False),
        ("image: redis, command: redis-server --port 0 --unixsocket /run/redis.sock", False),
        ("image: postgres, command: sleep infinity", False),
        ("image: postgres, command: sh -c 'while sleep 60; do pg_dump -h db -U postgres; done'", False),
        ("image: postgres, entrypoint: /backup.sh", False),
        ("image: nginx", False),
    ],
)
def test_services_that_start_a_database_on_the_network(keys, expected):
    assert starts_network_server(spec_of(keys)) is expected
