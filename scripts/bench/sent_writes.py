"""The uploads and settings that an application has saved among the project's files, beside Docker Compose.

    python -m scripts.bench sent_writes

Before each step, both sides save an upload beside a tracked page, and add a line to two tracked settings files, one of
which is mounted alone. The changed deploy edits the page.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.kept_files import SCRIPT, STEPS, next_task, reboot_node_of, words_on_compose
from scripts.bench.report import print_table, report
from tests.support.builders import commit_all
from tests.support.laptop import DEPLOY, IMAGE, laptop, swarm_with_user_port
from tests.support.overlay_swarm import OverlaySwarm
from tests.support.projects import write_files

WRITE: Final = "echo upload-{0} >/www/{0}.jpg; echo conf-{0} >>/config/app.cfg; echo ini-{0} >>/app.ini"
READ: Final = "cat /www/* /config/app.cfg /app.ini"


def write_project(directory: Path) -> Path:
    service = {"image": IMAGE, "command": ["sh", "-c", SCRIPT], "restart": "always", "network_mode": "none"}
    settings = {
        "volumes": ["./site:/www", "./conf:/config", "./app.ini:/app.ini"],
        "stop_signal": "SIGKILL",
        "healthcheck": {"test": ["CMD", "true"], "interval": "200ms"},
        "deploy": {"update_config": {"monitor": "1ms"}, "rollback_config": {"monitor": "1ms"}},
    }
    files = {"site/index.html": "page-1\n", "conf/app.cfg": "conf\n", "app.ini": "ini\n"}
    commit_all(write_files(directory, files | {"compose.yaml": json.dumps({"services": {"app": service | settings}})}))
    return directory


async def lines_on_swarmpy(swarm: OverlaySwarm, root: Path) -> list[set[str]]:
    """Return the lines of the replica's files after each step."""
    project, run = write_project(root / "files"), await laptop(swarm, root, "--role=admin")
    await run(f"{DEPLOY} compose.yaml site")
    (task,), found = await swarm.running("site_app", 1), []
    for number, step in enumerate(STEPS):
        swarm.run_in(task, "sh", "-c", WRITE.format(number))
        if step == "crash":
            os.kill(task.pid, signal.SIGUSR1)
        elif step == "reboot":
            await reboot_node_of(swarm, task)
        elif step == "drain":
            await run(f"node drain --move-volumes --yes {task.node_id}")
        elif step == "rollback":
            await run("stack rollback site")
        else:
            write_files(project, {"site/index.html": "page-2\n"} if step == "changed deploy" else {})
            await run(f"{DEPLOY} compose.yaml site")
        task = task if step == "same deploy" else await next_task(swarm, "site_app", task)
        found.append(set(swarm.run_in(task, "sh", "-c", READ).stdout.split()))
    return found


def write_page(project: Path, version: int) -> None:
    write_files(project, {"site/index.html": f"page-{version}\n"})


async def measure() -> None:
    with tempfile.TemporaryDirectory() as directory:
        (root := Path(directory, "ours")).mkdir()
        async with swarm_with_user_port(2) as swarm:
            ours = await lines_on_swarmpy(swarm, root)
            project = write_project(Path(directory, "site"))
            theirs = await words_on_compose(swarm, IMAGE, project, partial(write_page, project), WRITE, READ)
    rows = list(zip(STEPS, ours, theirs, strict=True))
    print_table(["after", "lines", "with Compose"], [(step, len(own), len(other)) for step, own, other in rows])
    report("sent_writes_different", sum(len(own ^ other) for _, own, other in rows), None, "lines")


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    asyncio.run(measure())
    return 0


if __name__ == "__main__":
    sys.exit(main())
