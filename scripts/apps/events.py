"""The events, such as a deploy or a reboot, that projects go through. All projects go through an event together."""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.apps.deployment import Checks, Deployment
from scripts.apps.engines import Container, Engine
from scripts.apps.images import IMAGES
from scripts.apps.projects import Project
from scripts.cluster import processes, until

_SETTING: Final = "TZ=Europe/Lisbon"
_Containers = Sequence[Container]


@dataclass(frozen=True)
class Event:
    """Something that happens to running projects.

    Args:
        apply: runs for each project.
        prepare: runs once, before `apply`.
        checks: the event's own checks, which compare a project's containers from before and after it.
    """

    name: str
    summary: str
    apply: Callable[[Deployment], Awaitable[None]]
    prepare: Callable[[Engine], Awaitable[None]] | None = None
    checks: Sequence[Callable[[Project, _Containers, _Containers], Checks]] = ()


async def _deploy(app: Deployment) -> None:
    await app.engine.deploy(app.shell)


async def _change_variable(app: Deployment) -> None:
    (app.shell.directory / ".env").write_text(f"{_SETTING}\n")
    await _deploy(app)


async def _move_public_tags(engine: Engine) -> None:
    for image in (image for image in IMAGES if not image.is_own):
        for tag in image.tags.split():
            engine.site.registry.publish((image.successor or image) if tag == "latest" else image, tag, build_number=2)


async def _push_own_images(engine: Engine) -> None:
    for image in (image for image in IMAGES if image.is_own):
        engine.site.registry.publish(image, "latest", build_number=2)


async def _release(app: Deployment) -> None:
    change, app.code_version = app.project.image_change, 2
    if change.old:
        app.edit(change.file, change.old, change.new)
    await app.engine.deploy(app.shell, pull="" if change.old else change.service)


async def _crash(app: Deployment) -> None:
    pids = {container.pid for container in await app.containers()}
    processes.send_signal(pids, signal.SIGKILL)

    async def is_noticed() -> bool:
        return pids.isdisjoint(container.pid for container in await app.containers())

    await until(is_noticed, what="the killed containers are no longer listed")
    await _resume(app)


async def _resume(app: Deployment) -> None:
    await app.engine.resume(app.shell)


async def _redeploy(app: Deployment) -> None:
    await app.engine.remove(app.shell)
    await _deploy(app)


async def _start_over(app: Deployment) -> None:
    await app.engine.remove(app.shell, volumes=True)
    await _deploy(app)


def _all_keep_running(project: Project, before: _Containers, after: _Containers) -> Checks:
    restarted = sorted({container.service for container in before if container not in after})
    return {"uptime": f"restarted {', '.join(restarted)}" if restarted else ""}


def _database_keeps_running(project: Project, before: _Containers, after: _Containers) -> Checks:
    return _all_keep_running(
        project, [container for container in before if container.service == project.database], after
    )


def _has_variable(project: Project, before: _Containers, after: _Containers) -> Checks:
    return {
        "variable": ""
        if any(_SETTING in container.environment for container in after)
        else "no container has the new value"
    }


def _has_new_image(project: Project, before: _Containers, after: _Containers) -> Checks:
    old, new = (
        {container.image_id for container in side if container.service == project.image_change.service}
        for side in (before, after)
    )
    return {"image": "" if new - old else f"{project.image_change.service} runs its old image"}


FIRST_DEPLOY: Final = Event("deploy", "deploy for the first time", _deploy)
START_OVER: Final = Event("start-over", "remove with the volumes, and deploy", _start_over)
EVENTS: Final = (
    Event("unchanged", "deploy the same files", _deploy, checks=[_all_keep_running]),
    Event(
        "variable", "change a variable, and deploy", _change_variable, checks=[_has_variable, _database_keeps_running]
    ),
    Event(
        "moved-tag",
        "move the tags of all public images, and deploy the same files",
        _deploy,
        _move_public_tags,
        [_database_keeps_running],
    ),
    Event(
        "new-image",
        "edit a tag or the source, or push to `latest`, and deploy",
        _release,
        _push_own_images,
        [_has_new_image, _database_keeps_running],
    ),
    Event("crash", "kill every container's main process", _crash),
    Event("restart", "restart every container", lambda app: app.engine.restart(app.shell)),
    Event("reboot", "shut all servers down, and boot them", _resume, lambda engine: engine.reboot()),
    Event("redeploy", "remove without the volumes, and deploy", _redeploy),
)
