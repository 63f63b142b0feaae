"""The refusal of empty values, such as those of unset shell variables.

An empty value usually selects the default, as if the option had been left out. That is often the more destructive
meaning: `volume restore --as "$NAME"` would restore in place. So every option and argument of every command refuses an
empty value, unless `ALLOWED` lists it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Final

import click

ALLOWED: Final[Mapping[str, str]] = {
    # Commands that only read.
    "*/ls */ps */inspect */logs */history */stats */top */events */search */df */info */status": "*",
    "/help /version /resolve stack/config stack/services": "*",
    # Commands that only create or run something, for which Docker accepts empty values.
    "/run /create /exec /build /login container/create": "*",
    "service/create service/exec service/run volume/create network/create": "*",
    "*/*": "--format --comment --description --message --author --change --detach-keys",
    "/": "--config --log-level",
    "/pull /push": "--platform",
    "/stop /restart container/stop container/restart": "--signal",
    "swarm/init swarm/join": "--advertise-addr --listen-addr --data-path-addr",
    # An empty value clears a setting that the command names, and affects no stored data.
    "service/update": (
        "--args --entrypoint --workdir --user --hostname --stop-signal --health-cmd --log-driver --ipc --pid --uts "
        "--cgroupns --schedule --schedule-timezone --before-update --backup-exclude --backup-restore"
    ),
    "swarm/init swarm/update": (
        "--acme-* --default-log-driver --route-constraint --route-proxy-protocol-from --route-trusted-proxy "
        "--user-port-name"
    ),
    "sso/update": "--scope --client-secret-file --ca-file --name-claim",
    "dashboard/publish": "--user",
}
"""By patterns of `GROUP/COMMAND`, the patterns of the options and arguments that may be empty."""

_EMPTY_PARTS: Final[Mapping[str, tuple[str, ...]]] = {
    "--filter": ("*=",),  # `label=env=` would match every value
    "--mount-add": ("*,source=,*", "*,src=,*"),  # an anonymous volume would take the place of the data
}
"""The options whose values are lists of fields, with the patterns of a field that must not be empty."""


def refuse_empty_values(ctx: click.Context, args: Sequence[str]) -> None:
    """Raise a usage error if `args` have an empty value that the context's command does not allow."""
    if not any(not word.strip() or word.endswith("=") or "=," in word for word in args):
        return
    # The parser returns the words as they were typed, whereas the command gets defaults and converted values.
    values, _, _ = ctx.command.make_parser(ctx).parse_args(list(args))
    for parameter in ctx.command.params:
        name = label(parameter)
        for text in _texts(values.get(parameter.name or "")):
            if _is_empty(name, text) and not may_be_empty(ctx, name):
                problem = f"{name} {text} has an empty value" if text.strip() else f"{name} is empty"
                raise click.UsageError(f"{problem}: is a shell variable unset?", ctx)


def label(parameter: click.Parameter) -> str:
    """Return an option's first long name, or an argument's name in the usage line."""
    if isinstance(parameter, click.Argument):
        return parameter.human_readable_name.strip("[].")
    return next((name for name in parameter.opts if name.startswith("--")), parameter.opts[0])


def command_key(ctx: click.Context) -> str:
    """Return `GROUP/COMMAND`, in which the root of the CLI has an empty name."""
    group = ctx.parent.command.name if ctx.parent and ctx.parent.parent else ""
    return f"{group}/{ctx.command.name if ctx.parent else ''}"


def may_be_empty(ctx: click.Context, name: str) -> bool:
    command = command_key(ctx)
    return any(
        any(fnmatchcase(name, pattern) for pattern in names.split())
        for commands, names in ALLOWED.items()
        if any(fnmatchcase(command, pattern) for pattern in commands.split())
    )


def _is_empty(name: str, text: str) -> bool:
    forms = (text, f",{text},")
    return not text.strip() or any(fnmatchcase(form, part) for part in _EMPTY_PARTS.get(name, ()) for form in forms)


def _texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _texts(item)
