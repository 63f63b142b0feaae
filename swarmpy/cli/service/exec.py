"""`swarmpy service exec` and `cp`: reach into a service's tasks, on whichever nodes they run."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.container.copy import CopyEndpoint, copy_files
from swarmpy.cli.container.exec_attach import EXEC_FLAGS
from swarmpy.cli.container.lifecycle import report_exit
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.states import Runtime
from swarmpy.parsing.pairs import parse_env, read_env_file

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.running_tasks import RunningTask
    from swarmpy.client.task_access import TaskSession

FLAGS: Final = (
    Flag("all", "", "Run the command in every running task, and exit with the highest exit code", short="a"),
    *(flag for flag in EXEC_FLAGS if flag.name in ("env", "env-file", "interactive", "tty", "user", "workdir")),
)


@click.command("exec", context_settings={"allow_interspersed_args": False})
@add_flags(FLAGS)
@click.argument("ref", metavar="SERVICE[.SLOT]|TASK")
@click.argument("command", metavar="[--] COMMAND [ARG]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def exec_(session: Session, /, ref: str, command: tuple[str, ...], **values: Any) -> int:
    """Execute a command in a task on any node, and exit with its exit code.

    Without a slot, it uses the ready task with the lowest slot. If this command is interrupted or loses its connection,
    the one in the task gets SIGHUP, and SIGKILL five seconds later.
    """
    from swarmpy.cli.container.terminal import relay_streams, require_terminal, window_size

    flags = FlagValues(values, FLAGS)
    command = _parse_command(ref, command)
    tty, stdin = flags.enabled("tty"), flags.enabled("interactive")
    if flags.enabled("all") and (tty or stdin):
        raise usage_error("--all cannot be combined with --interactive or --tty")
    require_terminal(tty, stdin)
    files = [entry for file in flags.items("env-file") for entry in read_env_file(Path(file))]
    env = parse_env((*files, *flags.items("env")), session.environ)
    workdir, user = flags.text("workdir") or "", flags.text("user") or ""
    if workdir and not workdir.startswith("/"):
        raise usage_error(f"--workdir must be an absolute path, not {workdir!r}")

    async def work(client: Client) -> int:
        def start(target: RunningTask) -> Awaitable[TaskSession]:
            size = window_size() if tty else None
            return client.services.exec(
                target, command, env=env, workdir=workdir, user=user, tty=tty, stdin=stdin, size=size
            )

        targets = await client.services.running_tasks(ref)
        if flags.enabled("all"):
            from swarmpy.cli.service.exec_all import exec_in_all

            await _report_missing(session.warn, client, ref, targets)
            return await exec_in_all(session, targets, start)
        if tty:
            _report_choice(session.warn, targets)
        async with await start(targets[0]) as attachment:
            return report_exit(session, await relay_streams(session, attachment, stdin=stdin, sig_proxy=False))

    return session.run(work)


def _parse_command(ref: str, words: tuple[str, ...]) -> tuple[str, ...]:
    if words[:1] == ("--",):
        words = words[1:]
    elif words and words[0].startswith("-"):
        raise usage_error(f"options go before the service: service exec {words[0]} {ref} -- COMMAND")
    if not words:
        raise usage_error(f"no command specified; for a shell, run: service exec -it {ref} -- sh")
    return words


async def _report_missing(
    warn: Callable[[str], None], client: Client, ref: str, targets: Sequence[RunningTask]
) -> None:
    """Warn if `ref` is a whole service, and the command will miss some of its tasks."""
    if "." in ref or targets[0].task.id.startswith(ref):
        return
    listed = await client.services.get(targets[0].task.service_id)
    name, desired = listed.service.name, listed.status.desired
    if len(targets) < desired and not listed.service.spec.mode.kind.is_job:
        warn(f"Warning: only {len(targets)} of {desired} tasks are running; `swarmpy service ps {name}` shows why")


def _report_choice(warn: Callable[[str], None], targets: Sequence[RunningTask]) -> None:
    if len(targets) > 1:
        warn(f"Using {targets[0].name}, one of {len(targets)} running tasks.")


@click.command()
@click.option("-a", "--archive", "owners", is_flag=True, help="Preserve ownership and setuid/setgid bits.")
@click.option("-L", "--follow-link", "follow", is_flag=True, help="Follow a symbolic link in SOURCE.")
@click.argument("source", metavar="SOURCE")
@click.argument("target", metavar="TARGET")
@click.pass_obj
def cp(session: Session, source: str, target: str, owners: bool, follow: bool) -> None:
    """Copy files between SERVICE[.SLOT]:PATH, in a container on any node, and the local filesystem.

    Without a slot, it uses the ready task with the lowest slot. A relative PATH starts at the working directory.
    Uploaded files belong to the user that the task runs as, unless --archive is given.
    """

    async def locate(client: Client, ref: str) -> CopyEndpoint:
        targets = await client.services.running_tasks(ref)
        task, name = targets[0].task, targets[0].name
        _, version = await client.tasks.get(task.id)
        if version.task.runtime is not Runtime.CONTAINER:
            raise precondition(
                f"task {name} is a plain process, which has no file system of its own; to copy its node's files, "
                f"run `cat` or `tar` with `swarmpy service exec -i {name}`"
            )
        _report_choice(session.warn, targets)
        containers, container_name = client.on_node(task.node_id).containers, f"{name}.{task.id}"
        container = await containers.get(container_name)
        own, inherited = container.config.task.container, container.inherited
        as_user = bool(own.user or inherited.user) and not owners
        return CopyEndpoint(containers, container_name, own.workdir or inherited.workdir, as_user)

    copy_files(session, source, target, locate, owners=owners, follow=follow)
