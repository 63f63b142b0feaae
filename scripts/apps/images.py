"""The images of the projects.

Each has the name, USER, VOLUME, EXPOSE and STOPSIGNAL of a public image's Dockerfile, and its variables for the version
and the data. Its entrypoint treats the data as the public one does. The numeric ids of the database users differ.
Those named `acme/...` stand for a team's own images, which its pipeline pushes.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from scripts.apps.layers import Layer
from scripts.cluster import ROOT

DATA: Final = ROOT / "tests" / "testdata" / "apps"

_BASE: Final = Layer(
    "base",
    None,
    "base-files bash dash coreutils findutils grep sed mawk tar gzip hostname libc-bin netbase "
    "gosu busybox curl tzdata",
    script="""
    for user in root:0 www-data:33 nginx:101 mongodb:995 rabbitmq:996 redis:997 mysql:998 postgres:999 node:1000 \
            mosquitto:1883 nobody:65534; do
        echo "${user%:*}:x:${user#*:}:${user#*:}::/home/${user%:*}:/bin/sh" >> /etc/passwd
        echo "${user%:*}:x:${user#*:}:" >> /etc/group
        install -d -o "${user#*:}" "/home/${user%:*}"
    done
    rm -rf /var/run; ln -s /run /var/run; ln -s mawk /usr/bin/awk; mkdir -p /usr/local/bin
    for tool in wget nc ps which; do ln -s /bin/busybox /usr/local/bin/$tool; done
    """,
)
_PYTHON: Final = Layer(
    "python",
    _BASE,
    "python-is-python3 gunicorn python3-django python3-flask python3-psycopg2 python3-pymongo python3-redis celery",
    script="rm -r /usr/lib/python3/dist-packages/django/contrib/*/locale; python -m compileall -q /usr/lib/python3*",
)
_NODE: Final = Layer("node", _BASE, "nodejs", npm="express@4 redis@4", script="rm -rf /usr/include")
_NODE_RED: Final = Layer("node-red", _NODE, npm="node-red@3", script="install -d -o node -g node /data")
_POSTGRES_DIRECTORIES: Final = "install -d -o postgres -g postgres /var/lib/postgresql/data /run/postgresql"
_POSTGRES_15: Final = Layer(
    "postgres-15",
    _BASE,
    "postgresql-15",
    script=f"""{_POSTGRES_DIRECTORIES}
    cd /usr/lib/postgresql/15; rm -r lib/bitcode lib/llvmjit*; ln -s "$PWD"/bin/* /usr/local/bin
    """,
)
_POSTGRES_17: Final = Layer("postgres-17", _BASE, conda="postgresql=17", script=_POSTGRES_DIRECTORIES)
_POSTGRES_18: Final = Layer(
    "postgres-18",
    _BASE,
    conda="postgresql=18",
    script="install -d -o postgres -g postgres -m 1777 /var/lib/postgresql /run/postgresql",
)
_MARIADB: Final = Layer(
    "mariadb",
    _BASE,
    "mariadb-server",
    script="""
    rm -r /etc/mysql/* /usr/bin/{aria_,myisam}* /usr/bin/mariadb-{binlog,slap,show,import,conv}
    install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
    """,
)
_WORDPRESS: Final = Layer(
    "wordpress",
    _BASE,
    "wordpress wordpress-theme-twentytwentythree php-xml",
    script="""
    rm -f /usr/bin/{mariadb,mysql}* /var/www/html/* /usr/share/wordpress/{wp-config.php,.htaccess}
    find /usr/share/wordpress -xtype l -delete
    cp -rL /usr/share/wordpress /usr/src/wordpress; rm -r /usr/share/wordpress
    for file in /usr/share/php*-*/*/*.ini; do
        cp $file "$(echo /etc/php/*/apache2/conf.d)/$(sed -n 's/.*priority=//p' $file)-${file##*/}"
    done
    chown www-data: /var/www/html
    """,
)
_RABBITMQ: Final = Layer(
    "rabbitmq",
    _BASE,
    "rabbitmq-server",
    script="""
    rm -r /usr/lib/python3* /usr/bin/python3*; ln -s /usr/lib/rabbitmq/bin/* /usr/local/bin
    install -d -o rabbitmq -g rabbitmq /var/lib/rabbitmq /var/log/rabbitmq /etc/rabbitmq
    """,
)
_MONGO: Final = Layer(
    "mongo", _BASE, conda="mongodb=8.0", script="rm -f /opt/conda/bin/mongos; install -d -o mongodb /data/{db,configdb}"
)
_REDIS: Final = Layer("redis", _BASE, "redis-server", script="install -d -o redis -g redis /data")
_REDIS_8: Final = Layer("redis-8", _BASE, conda="redis-server=8", script="install -d -o redis -g redis /data")
_NGINX: Final = Layer("nginx", _BASE, "nginx")
_PROMETHEUS: Final = Layer(
    "prometheus",
    _BASE,
    "prometheus",
    script="rm -r /usr/bin/promtool /usr/share/javascript; install -d -o nobody -g nobody /prometheus",
)
_MOSQUITTO: Final = Layer(
    "mosquitto", _BASE, "mosquitto mosquitto-clients", script="install -d -o mosquitto /mosquitto/{config,data,log}"
)


@dataclass(frozen=True)
class Image:
    """An image and its tags. Lists are separated by spaces.

    Args:
        files: a directory in tests/testdata/apps/images, which is copied to `/`. Its `entrypoint.sh` is the ENTRYPOINT.
        successor: the next major version, to which `latest` will move.
    """

    name: str
    tags: str
    layer: Layer
    command: str
    files: str = ""
    volumes: str = ""
    ports: str = ""
    environment: str = ""
    user: str = ""
    directory: str = ""
    stop_signal: str = ""
    successor: Image | None = None

    @property
    def is_own(self) -> bool:
        return self.name.startswith("acme/")


def _own(name: str, files: str, volumes: str = "") -> Image:
    command = "gunicorn --bind=:8000 --timeout=120 app:app"
    return Image(f"acme/{name}", "latest", _PYTHON, command, files, volumes, "8000", directory="/app")


def _postgres(major: int, tags: str, layer: Layer) -> Image:
    home = "/var/lib/postgresql"
    volume, data = (home, f"{home}/{major}/docker") if major >= 18 else (f"{home}/data", f"{home}/data")
    environment = f"PG_MAJOR={major} PG_VERSION={major}.0 PGDATA={data}"
    return Image("postgres", tags, layer, "postgres", "postgres", volume, "5432", environment, stop_signal="SIGINT")


def _redis(version: str, tags: str, layer: Layer, volumes: str = "") -> Image:
    environment = f"REDIS_VERSION={version}"
    return Image("redis", tags, layer, "redis-server", "redis", volumes, "6379", environment, directory="/data")


POSTGRES_18: Final = _postgres(18, "18", _POSTGRES_18)
POSTGRES_17: Final = replace(_postgres(17, "latest 17", _POSTGRES_17), successor=POSTGRES_18)
MIGRATING_APP: Final = replace(_own("wiki", "postgres-app"), name="example/wiki")
"""A third party's application. `updates.py` publishes its releases."""
HEALTH_APP: Final = replace(_own("site", "health-app"), command="python app.py", stop_signal="SIGINT")
"""The site of the health check cases. `health.py` publishes it."""
IMAGES: Final = (
    Image("debian", "latest 12", _BASE, "bash"),
    Image("python", "latest 3 3.11", _PYTHON, "python3", environment="PYTHONUNBUFFERED=1"),
    Image("node", "latest lts", _NODE, "node"),
    Image("nginx", "latest stable", _NGINX, "nginx -g 'daemon off;'", files="nginx", ports="80", stop_signal="SIGQUIT"),
    _postgres(15, "15 15-bookworm", _POSTGRES_15),
    POSTGRES_17,
    POSTGRES_18,
    Image(
        "mariadb",
        "latest 10 10.11",
        _MARIADB,
        "mariadbd",
        files="mariadb",
        volumes="/var/lib/mysql",
        ports="3306",
        environment="MARIADB_VERSION=1:10.11",
    ),
    Image(
        "mongo",
        "latest 8 8.0",
        _MONGO,
        "mongod",
        files="mongo",
        volumes="/data/db /data/configdb",
        ports="27017",
        environment="HOME=/data/db MONGO_VERSION=8.0",
    ),
    _redis("7.0", "7 7.0", _REDIS, volumes="/data"),
    _redis("8.8", "latest 8 8.8", _REDIS_8),
    Image(
        "rabbitmq",
        "latest 3 3.10",
        _RABBITMQ,
        "rabbitmq-server",
        files="rabbitmq",
        volumes="/var/lib/rabbitmq",
        ports="4369 5671 5672 15691 15692 25672",
        environment="HOME=/var/lib/rabbitmq RABBITMQ_LOGS=- RABBITMQ_VERSION=3.10",
    ),
    Image(
        "wordpress",
        "latest 6 6.1",
        _WORDPRESS,
        "apache2 -DFOREGROUND",
        files="wordpress",
        volumes="/var/www/html",
        ports="80",
        directory="/var/www/html",
        stop_signal="SIGWINCH",
    ),
    Image(
        "eclipse-mosquitto",
        "latest 2 2.0",
        _MOSQUITTO,
        "mosquitto -c /mosquitto/config/mosquitto.conf",
        files="mosquitto",
        volumes="/mosquitto/data /mosquitto/log",
        ports="1883",
    ),
    Image(
        "prom/prometheus",
        "latest v2.42.0",
        _PROMETHEUS,
        "--config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus",
        files="prometheus",
        volumes="/prometheus",
        ports="9090",
        user="nobody",
        directory="/prometheus",
    ),
    Image("nodered/node-red", "latest 3.1", _NODE_RED, "", files="node-red", ports="1880", user="node"),
    _own("guestbook", "sqlite-app"),
    _own("wiki", "sqlite-app", volumes="/app"),
    _own("catalog", "mongo-app"),
    _own("mailer", "celery-app"),
)
