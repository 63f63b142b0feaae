"""The projects. Their files are in tests/testdata/apps/projects, and each passes the variable TZ to a service."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.apps import probes
from scripts.apps.images import DATA


@dataclass(frozen=True)
class ImageChange:
    """The change that gives a service a new image: an edit of one of the project's files, or else a push."""

    service: str
    old: str = ""
    new: str = ""
    file: str = "compose.yaml"


@dataclass(frozen=True)
class Project:
    """A Compose project.

    Args:
        port: the published port, which no other project has.
        probes: the clients that store and read its data, by the name of their check.
        database: the service with the data, which only its own changes should restart.
        has_version: whether `/version` returns the version of its code.
        data_directory: the bind mount source with its data, of which there must never be a second copy.
    """

    name: str
    summary: str
    port: int
    probes: Mapping[str, probes.Probe]
    image_change: ImageChange
    database: str = ""
    has_version: bool = False
    data_directory: str = ""

    @property
    def source(self) -> Path:
        return DATA / "projects" / self.name


_NOTES: Final = {"data": probes.Http()}
_ROWS: Final = {"data": probes.Postgres()}
PROJECTS: Final = (
    Project(
        "pg-import",
        "PostgreSQL with a health check and a long import",
        5433,
        _ROWS,
        ImageChange("db", "postgres:15", "postgres:15-bookworm"),
        database="db",
    ),
    Project(
        "django",
        "Django, built, with a migration, PostgreSQL, nginx and uploads",
        8002,
        _NOTES | {"uploads": probes.Http("/uploads", "/media/")},
        ImageChange("web", "release 1", "release 2", "app/notes/urls.py"),
        database="db",
        has_version=True,
    ),
    Project(
        "wordpress",
        "WordPress with MariaDB",
        8001,
        {"data": probes.WordPressPosts(), "uploads": probes.WordPressUploads()},
        ImageChange("wordpress", "wordpress:6", "wordpress:6.1"),
        database="db",
    ),
    Project("celery", "Celery with RabbitMQ", 8003, _NOTES, ImageChange("web"), database="rabbitmq", has_version=True),
    Project(
        "express",
        "Node, built, with its source mounted, a log there, and Redis",
        3000,
        _NOTES,
        ImageChange("app", "release 1", "release 2", "server.js"),
        database="redis",
        has_version=True,
    ),
    Project(
        "mongo",
        "MongoDB and its API, without `restart`",
        8004,
        _NOTES,
        ImageChange("api"),
        database="db",
        has_version=True,
    ),
    Project(
        "pg-built",
        "an image built from PostgreSQL's, without `volumes`",
        5434,
        _ROWS,
        ImageChange("db", "text text", "text text NOT NULL", "schema.sql"),
        database="db",
    ),
    Project(
        "pg-latest",
        "PostgreSQL without a tag, while a new major version appears",
        5432,
        _ROWS,
        ImageChange("db", "image: postgres", "image: postgres:17"),
        database="db",
    ),
    Project(
        "redis",
        "Redis 8 without `volumes`",
        6379,
        {"data": probes.Redis()},
        ImageChange("redis", "redis:8", "redis:8.8"),
        database="redis",
    ),
    Project(
        "prometheus",
        "Prometheus with its configuration mounted",
        9090,
        {"data": probes.Prometheus()},
        ImageChange("prometheus", ":latest", ":v2.42.0"),
        database="prometheus",
    ),
    Project(
        "mosquitto",
        "Mosquitto, which writes its passwords to its mounted configuration",
        1883,
        {"data": probes.Mqtt()},
        ImageChange("mosquitto", "mosquitto:2", "mosquitto:2.0"),
        database="mosquitto",
    ),
    Project(
        "node-red",
        "Node-RED",
        1880,
        {"data": probes.NodeRed()},
        ImageChange("node-red", ":latest", ":3.1"),
        database="node-red",
    ),
    Project(
        "wiki",
        "SQLite in a volume, and code under the image's VOLUME",
        8007,
        _NOTES,
        ImageChange("app"),
        database="app",
        has_version=True,
    ),
    Project("guestbook", "SQLite among the container's own files", 8006, _NOTES, ImageChange("app"), has_version=True),
    Project("flask", "SQLite in the mounted source", 8005, _NOTES, ImageChange("app", "python:3", "python:3.11")),
)
"""The projects of all parts. The slowest come first, since only a few are deployed at a time."""
COMPARED_PROJECTS: Final = (
    *PROJECTS,
    Project(
        "pg-srv",
        "PostgreSQL in /srv/db, which every server has; only for the comparison",
        5435,
        _ROWS,
        ImageChange("db", "postgres:15", "postgres:15-bookworm"),
        database="db",
        data_directory="/srv/db",
    ),
    Project(
        "pg-relative",
        "PostgreSQL in ./pgdata; only for the comparison",
        5436,
        _ROWS,
        ImageChange("db", "postgres:15", "postgres:15-bookworm"),
        database="db",
        data_directory="./pgdata",
    ),
)
DEPLOY_PROJECTS: Final = (
    *PROJECTS,
    Project(
        "proxied",
        "a backend without ports behind the stack's own nginx, and a worker without `restart`; only for --part deploys",
        8008,
        _NOTES,
        ImageChange("app", "python:3", "python:3.11"),
    ),
)
