"""The BusyBox services of the outages. Those with a route respond with the id of their task."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.trial.load.routes import REQUESTS_PER_S
from tests.support.images import Entry, busybox_image, directory, write_layout_tar

_IMAGE: Final = "outages:1"
_REPLICA_SHARE: Final = 0.35
"""The share of its route's load that one replica of `API` can serve. Two replicas are too few, and three suffice."""
_REQUEST_CS: Final = round(100 / (_REPLICA_SHARE * REQUESTS_PER_S))
_MAX_BACKLOG_CS: Final = 100
# A leaky bucket, in centiseconds of uptime. It models a limited capacity without using this machine's CPU.
_LIMITED_PAGE: Final = f"""#!/bin/sh
read uptime _ < /proc/uptime
now=${{uptime%.*}}${{uptime#*.}}
read busy_until < /tmp/busy
backlog=$(( busy_until > now ? busy_until - now : 0 ))
if [ $backlog -gt {_MAX_BACKLOG_CS} ]; then
    printf 'Status: 503 Overloaded\\r\\n'
else
    echo $(( now + backlog + {_REQUEST_CS} )) > /tmp/busy
fi
printf 'Content-Type: text/plain\\r\\n\\r\\n%s' $SWARMPY_TASK_ID
"""
_SERVE: Final = "echo $SWARMPY_TASK_ID > /srv/index.html; httpd -f -h /srv"
_WORK: Final = "sleep 86400"


@dataclass(frozen=True)
class Service:
    name: str
    command: str = _SERVE
    replicas: int = 1
    options: tuple[str, ...] = ()

    @property
    def route(self) -> str:
        """The host name of its route; empty if it serves nothing."""
        return "" if self.command == _WORK else f"{self.name}.internal"

    def create_command(self, *options: str) -> tuple[str, ...]:
        """Return the arguments of `swarmpy`. Every task reserves CPU, so that a node can be full."""
        route = (f"--route={self.route}:80,tls=internal",) if self.route else ()
        return (
            *("service", "create", f"--name={self.name}", f"--replicas={self.replicas}", "--reserve-cpu=0.01"),
            *("--no-resolve-image", *route, *self.options, *options),
            *(_IMAGE, "sh", "-c", f"trap 'exit 0' TERM; {self.command} & wait $!"),
        )


WEB: Final = Service("web", replicas=3)
SOLO: Final = Service("solo")
DATABASE: Final = Service("db", options=("--mount=type=volume,src=db,dst=/srv",))
API: Final = Service("api", "touch /tmp/busy; httpd -f -h /limited", replicas=5)
SCHEDULER: Final = Service("scheduler", _WORK, options=("--at-most-one",))
JOB: Final = Service("job", _WORK, options=("--mode=replicated-job", "--schedule=* * * * *", "--detach"))
"""A scheduled job whose first run never ends, so the default concurrency, `forbid`, must skip all later runs."""
BALLAST: Final = Service("ballast", _WORK, options=("--constraint=node.role==manager",))


def write_image(path: Path) -> None:
    directories = map(directory, ("srv", "limited", "limited/cgi-bin"))
    page = Entry("limited/cgi-bin/index.cgi", _LIMITED_PAGE.encode(), 0o755)
    write_layout_tar(path, {f"docker.io/library/{_IMAGE}": busybox_image(files=[*directories, page])})
