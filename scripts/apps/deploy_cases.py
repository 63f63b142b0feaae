"""The cases of `make apps PART=deploys`: mistakes and good changes, as edits of the projects' files."""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.apps.projects import DEPLOY_PROJECTS

_COMPOSE_FILE: Final = "compose.yaml"
START_MARKER: Final = "/started"
"""The file that a slow listener creates when it starts. `StartedAt` only shows when the health check passed."""


class Kind(enum.Enum):
    """What a case deploys, which decides its checks."""

    MISTAKE = "mistake"
    """The command fails, and the old version serves its data again without a further command."""
    BLIND = "mistake, blind"
    """A mistake chosen without knowing swarmpy's rules. If it exits with 0 and breaks nothing, it is only listed."""
    IMAGE_ON_DATA = "image on data"
    """A mistake in a third-party image that starts on data. It may stay down until the old files are deployed."""
    CERTAIN = "certain failure"
    """A mistake that must also fail the command within a time limit."""
    FIRST_VERSION = "first version"
    """Like CERTAIN, but in the project's first deploy, so there is no old version."""
    GOOD = "good"
    """Nothing is rolled back, and no request on the route fails."""
    DATABASE = "good, database"
    """A good deploy that restarts the database, without which the application itself responds with errors."""
    AWKWARD = "good, awkward"
    """A good deploy that resembles a mistake. Nothing is rolled back, but requests may fail."""
    SLOW_LISTENER = "good, slow listener"
    """A good deploy of a program that listens after 32 s, and must be served within 35 s of its start."""
    FIRST_DEPLOY = "first deploy"
    """The project's first deploy. It must print no warning or long message, and return once its database listens."""

    @property
    def is_good(self) -> bool:
        return self.is_kept or self in (Kind.AWKWARD, Kind.SLOW_LISTENER, Kind.FIRST_DEPLOY)

    @property
    def is_kept(self) -> bool:
        """Whether the project's later cases start from this one's files."""
        return self in (Kind.GOOD, Kind.DATABASE)


@dataclass(frozen=True)
class Edit:
    old: str
    new: str
    file: str = _COMPOSE_FILE


@dataclass(frozen=True)
class Case:
    """A deploy.

    Args:
        code_version: the version of the code that the project then serves, if that changes.
        before: edits with which a new stack is deployed first. They are reverted after the case.
        prune: whether to deploy with `--prune`.
        compared_with: an earlier change of the project. The route must be down no longer than it was then.
    """

    project: str
    change: str
    kind: Kind
    edits: Sequence[Edit]
    code_version: int = 0
    before: Sequence[Edit] = ()
    prune: bool = False
    compared_with: str = ""

    @property
    def name(self) -> str:
        return f"{self.project}/{self.change}"


@dataclass(frozen=True)
class Website:
    """The route that a project gets before its first deploy, and other edits. `path` is requested during deploys."""

    service: str
    port: int
    path: str
    edits: Sequence[Edit] = ()

    def setup(self, host: str) -> list[Edit]:
        return [_add(self.service, f'x-swarmpy: {{routes: ["{host}:{self.port},tls=off"]}}'), *self.edits]


def apply_edits(directory: Path, edits: Iterable[Edit]) -> dict[Path, str]:
    """Edit files, and return their earlier contents. Raises ValueError unless each edit matches exactly once."""
    originals: dict[Path, str] = {}
    for edit in edits:
        path = directory / edit.file
        text = path.read_text()
        if text.count(edit.old) != 1:
            raise ValueError(f"{path} contains {edit.old!r} {text.count(edit.old)} times; make the edit match once")
        originals.setdefault(path, text)
        path.write_text(text.replace(edit.old, edit.new))
    return originals


def select_cases(projects: Collection[str], names: Collection[str]) -> list[Case]:
    """Return the cases of `projects`, the cases in `names`, and their reference cases; by default, all cases."""
    references = {f"{case.project}/{case.compared_with}" for case in CASES if case.name in names}
    return [case for case in CASES if case.project in projects or case.name in {*names, *references}] or [*CASES]


def _add(service: str, setting: str) -> Edit:
    return Edit(f"\n  {service}:\n", f"\n  {service}:\n    {setting}\n")


def _before_start(command: str) -> Edit:
    return Edit("exec gunicorn", f"{command}; exec gunicorn")


_GUNICORN: Final = 'command: sh -c "exec gunicorn --bind=:8000 --timeout=120 app:app"'
_SQLITE_VOLUME: Final = (
    Edit("services:\n", "volumes:\n  notes:\nservices:\n"),
    Edit("      TZ:", "      DATABASE: /data/notes.db\n      TZ:"),
)
_VARIABLE: Final = Edit("TZ:-UTC", "TZ:-Europe/Lisbon")
_SHORT_DEADLINE: Final = Edit("{routes:", "{update: {deadline: 45s}, routes:")
_URLS: Final = "app/notes/urls.py"
_CHECK_HOSTS: Final = Edit(
    "ROOT_URLCONF", 'MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]\nROOT_URLCONF', "app/notes/settings.py"
)
"""Django applies ALLOWED_HOSTS only if something asks for the host, as this middleware of a new project does."""
_PROMETHEUS: Final = "prometheus/prometheus.yml"
_GUNICORN_AFTER_32_S: Final = (
    "import time; end = time.time() + 32; import app, gunicorn.app.wsgiapp as server; "
    "time.sleep(end - time.time()); server.run()"
)
"""A program that listens 32 s after it starts. Its imports count towards that, so a busy machine adds no delay."""
_CRASH: Final = Edit("exec gunicorn", "exec gunicron")
_RENAME: Final = Edit("\n  app:\n", "\n  web:\n")
_NEW_BACKEND_PORT: Final = Edit("--bind=:5000", "--bind=:5001")
_METRICS_PORT: Final = Edit("--timeout", "--bind=:9100 --timeout")
_NO_METRICS_PORT: Final = Edit(" --bind=:9100", "")
_PROXY_SETTING: Final = Edit("listen 80;", "listen 80;\n    client_max_body_size 10m;", "nginx.conf")
_BROKEN_BACKEND: Final = (
    Edit("services:\n", "services:\n  reports:\n    image: debian\n    init: true\n    command: sleep infinity\n"),
    Edit('- "8008:80"', '- "8008:80"\n      - "8009:81"'),
    Edit("server {", "server { listen 81; location / { proxy_pass http://reports:5000; } }\nserver {", "nginx.conf"),
)
_SLOW_IMPORT: Final = Edit("import os\n", "import os\nimport time\n\ntime.sleep(20)\n", "app.py")
_STEADY_500: Final = Edit("FROM notes", "FROM note", "app.py")
_SLOW_REPLICAS: Final = (
    Edit(
        "services:\n",
        "services:\n  gate:\n    image: python:3\n    init: true\n    deploy: {replicas: 3}\n"
        "    command: sh -c 'sleep 15; exec python -m http.server --directory /etc 9000'\n",
    ),
    Edit(
        "location / {",
        "location = /gate { proxy_pass http://gate:9000/; proxy_method GET; proxy_pass_request_body off; }\n"
        "    location / {\n        auth_request /gate;",
        "nginx.conf",
    ),
    _add("proxy", "depends_on: [gate]"),
)
"""A service without a check or a declared port, which listens after 15 s. The proxy calls it for each request."""

WEBSITES: Final[Mapping[str, Website]] = {
    "django": Website(
        "web", 8000, "/", [Edit("urlpatterns = [", 'urlpatterns = [\n    path("", list_notes),', _URLS), _CHECK_HOSTS]
    ),
    "wordpress": Website("wordpress", 80, "/wp-login.php"),
    "celery": Website("web", 8000, "/version", [_add("rabbitmq", 'ports: ["5672:5672"]')]),
    "express": Website("app", 3000, "/version"),
    "mongo": Website("api", 8000, "/notes"),
    "prometheus": Website("prometheus", 9090, "/api/v1/labels"),
    "node-red": Website("node-red", 1880, "/flows"),
    "wiki": Website("app", 8000, "/notes", [_add("app", _GUNICORN)]),
    "guestbook": Website(
        "app", 8000, "/notes", [_add("app", _GUNICORN), _add("app", "volumes: [notes:/data]"), *_SQLITE_VOLUME]
    ),
    "proxied": Website("proxy", 80, "/notes"),
    "flask": Website(
        "app",
        8000,
        "/",
        [
            Edit('@app.get("/notes")', '@app.get("/")\n@app.get("/notes")', "app.py"),
            Edit("- .:/app", "- .:/app\n      - notes:/data"),
            *_SQLITE_VOLUME,
        ],
    ),
}

CASES: Final = (
    Case("guestbook", "first-crash", Kind.FIRST_VERSION, [_CRASH]),
    Case("flask", "first-slow-500", Kind.FIRST_VERSION, [_SLOW_IMPORT, _STEADY_500]),
    *(Case(project.name, "first-deploy", Kind.FIRST_DEPLOY, ()) for project in DEPLOY_PROJECTS),
    Case(
        "proxied",
        "first-long-migration",
        Kind.FIRST_DEPLOY,
        (),
        before=[_before_start("sleep 75"), _add("proxy", "depends_on: [app]")],
    ),
    Case(
        "wordpress",
        "first-slow-database",
        Kind.FIRST_DEPLOY,
        (),
        before=[Edit("root-secret", 'root-secret\n      INIT_DELAY_S: "12"')],
    ),
    Case("flask", "steady-500", Kind.CERTAIN, [_STEADY_500]),
    Case("wiki", "wrong-port", Kind.CERTAIN, [Edit(":8000,tls", ":8080,tls")]),
    Case("django", "view", Kind.MISTAKE, [Edit("objects.all()", "object.all()", _URLS)]),
    Case("django", "allowed-hosts", Kind.MISTAKE, [Edit('["*"]', '["shop.test"]', "app/notes/settings.py")]),
    Case("django", "migration", Kind.MISTAKE, [Edit("--run-syncdb", "--run-sync-db"), _VARIABLE]),
    Case("django", "nginx-config", Kind.MISTAKE, [Edit("proxy_pass", "proxy_pas", "nginx.conf")]),
    Case("wordpress", "database-host", Kind.MISTAKE, [Edit("DB_HOST: db", "DB_HOST: mysql")]),
    Case("wordpress", "database-user", Kind.MISTAKE, [Edit("S_DB_USER: blog", "S_DB_USER: wordpress")]),
    Case("wordpress", "mariadb-flag", Kind.MISTAKE, [_add("db", "command: --max-conections=200")]),
    Case("celery", "worker-command", Kind.MISTAKE, [Edit("-A app.celery", "-A tasks.celery"), _VARIABLE]),
    Case("express", "missing-module", Kind.MISTAKE, [Edit('require("fs")', 'require("fs-extra")', "server.js")]),
    Case("mongo", "variable-name", Kind.MISTAKE, [Edit("MONGO_URL", "MONGODB_URL")]),
    Case("pg-latest", "setting-name", Kind.MISTAKE, [_add("db", "command: postgres -c max_conections=200")]),
    Case("pg-latest", "major-version", Kind.IMAGE_ON_DATA, [Edit("image: postgres", "image: postgres:18")]),
    Case("redis", "flag", Kind.MISTAKE, [Edit("--appendonly yes", "--appendonly yes --max-memory 100mb")]),
    Case("prometheus", "config-typo", Kind.MISTAKE, [Edit("static_configs", "static_config", _PROMETHEUS)]),
    Case("prometheus", "config-path", Kind.MISTAKE, [Edit("prometheus.yml", "prometheus.yaml")]),
    Case("mosquitto", "config-typo", Kind.MISTAKE, [Edit("persistence true", "persist true", "config/mosquitto.conf")]),
    # A task that has not opened the port that its image exposes may just be slow, so it fails only at the deadline.
    Case(
        "node-red",
        "port-variable",
        Kind.MISTAKE,
        [Edit("      - TZ=", "      - PORT=8080\n      - TZ="), _SHORT_DEADLINE],
    ),
    Case("node-red", "entrypoint", Kind.MISTAKE, [_add("node-red", "entrypoint: /usr/src/start.sh")]),
    Case("wiki", "database-path", Kind.MISTAKE, [Edit("/data/wiki.db", "/date/wiki.db")]),
    Case("flask", "syntax-error", Kind.MISTAKE, [Edit("def list_notes():", "def list_notes()", "app.py")]),
    Case("proxied", "loopback", Kind.MISTAKE, [Edit("--bind=:5000", "--bind=127.0.0.1:5000")]),
    Case("proxied", "port-on-one-side", Kind.MISTAKE, [_NEW_BACKEND_PORT]),
    Case("proxied", "worker-exits-0", Kind.MISTAKE, [Edit("sleep infinity & wait", "echo cannot load the tasks")]),
    Case("guestbook", "broken-update", Kind.MISTAKE, [_CRASH]),
    Case("guestbook", "broken-rename", Kind.MISTAKE, [_CRASH, _RENAME], prune=True, compared_with="broken-update"),
    # A language model chose the ten BLIND cases from the projects and public bug reports, before it read swarmpy's
    # rules. Do not adapt them to the rules.
    Case("flask", "loopback", Kind.BLIND, [Edit("--bind :8000", "--bind 127.0.0.1:8000")]),
    Case("express", "redis-localhost", Kind.BLIND, [Edit("redis://redis", "redis://localhost")]),
    Case("express", "hidden-modules", Kind.BLIND, [Edit("      - /app/node_modules\n", "")]),
    Case(
        "wordpress",
        "rotated-password",
        Kind.BLIND,
        [Edit(f"{name}_PASSWORD: secret", f"{name}_PASSWORD: rotated") for name in ("WORDPRESS_DB", "MARIADB")],
    ),
    Case("django", "upstream-port", Kind.BLIND, [Edit("web:8000", "web:8080", "nginx.conf")]),
    Case("celery", "daemon", Kind.BLIND, [Edit("--concurrency 1", "--concurrency 1 --detach")]),
    Case("node-red", "memory-limit", Kind.BLIND, [_add("node-red", "mem_limit: 32m")]),
    Case(
        "prometheus",
        "health-check-tool",
        Kind.BLIND,
        # Every image here has a wget, but not at this path.
        [_add("prometheus", "healthcheck: {test: /usr/bin/wget -q localhost:9090/-/ready, interval: 10s, retries: 3}")],
    ),
    Case("wiki", "read-only-volume", Kind.BLIND, [Edit("pages:/data", "pages:/data:ro")]),
    Case("mosquitto", "no-listener", Kind.BLIND, [Edit("listener 1883\n", "", "config/mosquitto.conf")]),
    Case("proxied", "variable", Kind.GOOD, [_VARIABLE]),
    Case(
        "proxied",
        "port-on-both-sides",
        Kind.AWKWARD,
        [_NEW_BACKEND_PORT, Edit("app:5000", "app:5001", "nginx.conf")],
    ),
    Case("proxied", "dropped-metrics-port", Kind.AWKWARD, [_NO_METRICS_PORT], before=[_METRICS_PORT]),
    Case("proxied", "proxy-starts-first", Kind.AWKWARD, [_PROXY_SETTING, _before_start("sleep 20")]),
    Case("proxied", "long-migration", Kind.AWKWARD, [_before_start("sleep 45")]),
    Case(
        "proxied",
        "backend-stays-down",
        Kind.AWKWARD,
        [_PROXY_SETTING, _add("reports", "environment: [LOG_LEVEL=debug]")],
        before=_BROKEN_BACKEND,
    ),
    Case(
        "proxied",
        "unix-socket",
        Kind.AWKWARD,
        [Edit("--bind=:5000", "--bind=unix:/sockets/app"), Edit("app:5000", "unix:/sockets/app", "nginx.conf")],
        before=[
            Edit("- notes:/data", "- notes:/data\n      - sockets:/sockets"),
            Edit("default.conf:ro", "default.conf:ro\n      - sockets:/sockets"),
            Edit("\n  notes:\n", "\n  notes:\n  sockets:\n"),
        ],
    ),
    Case("guestbook", "rename", Kind.AWKWARD, [_RENAME], prune=True),
    Case(
        "guestbook",
        "default-health-check",
        Kind.SLOW_LISTENER,
        [
            Edit("exec gunicorn", f"touch {START_MARKER}; exec python -c '{_GUNICORN_AFTER_32_S}'"),
            _add("app", "healthcheck: {test: curl -f localhost:8000/notes}"),
        ],
    ),
    Case(
        "flask",
        "port-and-route",
        Kind.AWKWARD,
        [Edit("--bind :8000", "--bind :8080"), Edit("8005:8000", "8005:8080"), Edit(":8000,tls", ":8080,tls")],
    ),
    Case(
        "wiki",
        "dropped-published-port",
        Kind.AWKWARD,
        [_NO_METRICS_PORT, Edit('\n      - "8017:9100"', "")],
        before=[_METRICS_PORT, Edit('- "8007:8000"', '- "8007:8000"\n      - "8017:9100"')],
    ),
    Case("django", "code", Kind.GOOD, [Edit("release 1", "release 2", _URLS)], code_version=2),
    Case(
        "django",
        "long-migration",
        Kind.GOOD,
        [Edit("command: python", 'command: sh -c "sleep 40; python'), Edit("syncdb", 'syncdb"'), _VARIABLE],
    ),
    Case("wordpress", "variable", Kind.GOOD, [_VARIABLE]),
    Case("wordpress", "tag", Kind.GOOD, [Edit("wordpress:6", "wordpress:6.1")]),
    Case(
        "wordpress",
        "slow-database",
        Kind.DATABASE,
        [
            _add("db", 'command: sh -c "sleep 25; exec /entrypoint.sh mariadbd"'),
            Edit("DB_HOST: db", "DB_HOST: db:3306"),
        ],
    ),
    Case("celery", "variable", Kind.GOOD, [_VARIABLE]),
    Case("celery", "rabbitmq-tag", Kind.GOOD, [Edit("rabbitmq:3", "rabbitmq:3.10")]),
    Case("express", "code", Kind.GOOD, [Edit("release 1", "release 2", "server.js")], code_version=2),
    Case("mongo", "variable", Kind.GOOD, [_VARIABLE]),
    Case("pg-latest", "setting", Kind.GOOD, [_add("db", "command: postgres -c max_connections=200")]),
    Case("redis", "setting", Kind.GOOD, [Edit("--appendonly yes", "--appendonly yes --maxmemory 100mb")]),
    Case("prometheus", "config", Kind.GOOD, [Edit("job_name: prometheus", "job_name: self", _PROMETHEUS)]),
    Case("prometheus", "tag", Kind.GOOD, [Edit(":latest", ":v2.42.0")]),
    Case("node-red", "variable", Kind.GOOD, [_VARIABLE]),
    Case("node-red", "tag", Kind.GOOD, [Edit(":latest", ":3.1")]),
    Case("wiki", "exits-once", Kind.GOOD, [_before_start("if mkdir /data/migrated; then exit 1; fi")]),
    Case(
        "wiki",
        "slow-health-check",
        Kind.GOOD,
        [
            _before_start("sleep 20"),
            _add("app", "healthcheck: {test: curl -f localhost:8000/notes, interval: 5s, start_period: 60s}"),
        ],
    ),
    Case("flask", "code", Kind.GOOD, [Edit("FROM notes", "FROM notes ORDER BY text", "app.py")]),
    Case("flask", "slow-start", Kind.GOOD, [_SLOW_IMPORT]),
    Case("proxied", "slow-replicas", Kind.GOOD, [_add("gate", "environment: [TZ=UTC]")], before=_SLOW_REPLICAS),
    Case("guestbook", "very-slow-start", Kind.GOOD, [_before_start("sleep 100")]),
)
"""A project's cases run in this order. Each case's edits are then reverted, unless its kind `is_kept`."""
