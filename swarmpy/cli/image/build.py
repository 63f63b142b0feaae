"""`swarmpy image build`: build with the installed buildah, then import the image into the node."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.refused import refuse
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.image.credentials import auth_for, proxy_variables
from swarmpy.cli.session import Session
from swarmpy.errors import invalid
from swarmpy.ids import short_id
from swarmpy.notation.pairs import parse_env

if TYPE_CHECKING:
    from swarmpy.client import Client

_PROGRESS: Final = ("auto", "plain", "quiet")
PASSED: Final = (
    Flag("add-host", "NAME:ADDRESS", "Line of the hosts file while it builds", many=True),
    Flag("cache-from", "IMAGE", "Repository to take layers from", many=True),
    Flag("cache-to", "IMAGE", "Repository to leave layers in", many=True),
    Flag("label", "KEY=VALUE", "Set a label of the image", many=True),
    Flag("memory", "BYTES", "Most memory of a step", short="m", many=True),
    Flag("network", "MODE", "Network of the steps: default, host or none", many=True),
    Flag("secret", "SECRET", "Secret that steps may read: id=NAME,src=FILE", many=True),
    Flag("shm-size", "BYTES", "Size of the steps' /dev/shm", many=True),
    Flag("ssh", "SOCKET", "SSH agent that steps may use", many=True),
    Flag("target", "STAGE", "Stop at a stage", many=True),
    Flag("ulimit", "NAME=SOFT[:HARD]", "Resource limit of the steps", many=True),
)
"""Flags passed to buildah unchanged."""
PASSED_SWITCHES: Final = (
    Flag("force-rm", "", "Remove what a failed build leaves, too"),
    Flag("no-cache", "", "Do not use what earlier builds left"),
    Flag("rm", "", "Remove the steps' containers, as is usual"),
    Flag("squash", "", "Make one layer of all"),
)
BUILD: Final = (
    Flag("build-arg", "NAME[=VALUE]", "Value of an ARG", many=True),
    Flag("build-context", "NAME=PLACE", "Further files to copy from", many=True),
    *PASSED,
    *PASSED_SWITCHES,
    Flag("file", "FILE", "The Dockerfile (PATH/Dockerfile)", short="f"),
    Flag("iidfile", "FILE", "Write the image's id to a file"),
    Flag("load", "", "Import the result, as is always done"),
    Flag("platform", "OS/ARCH", "Platform of the image", many=True),
    Flag("progress", "|".join(_PROGRESS), "What to show of the build; quiet is -q (auto)"),
    Flag("pull", "", "Ask registries for newer base images"),
    Flag("quiet", "", "Show the image's name only", short="q"),
    Flag("tag", "NAME[:TAG]", "Name of the image", short="t", many=True),
)
REFUSED: Final = """
allow= annotation= attest= builder= call= cgroup-parent= check compress cpu-period= cpu-quota= cpu-shares/c=
cpuset-cpus= cpuset-mems= disable-content-trust! isolation= memory-swap= metadata-file= no-cache-filter= output/o=
provenance= push sbom= security-opt=
"""


@click.command()
@add_flags(BUILD)
@refuse(REFUSED)
@click.argument("path", metavar="PATH|-")
@click.pass_obj
def build(session: Session, /, path: str, **values: Any) -> None:
    """Build an image from the Dockerfile in PATH, and import it under its names.

    With `-` standard input has the Dockerfile, or an archive with it and the files that it copies.
    """
    from swarmpy.build import builder
    from swarmpy.build.buildah import Buildah
    from swarmpy.cli.image.build_context import build_context
    from swarmpy.registry.reference import parse_reference

    given = FlagValues(values, BUILD)
    names = [parse_reference(text) for text in given.items("tag")]
    if any(name.digest for name in names):
        raise usage_error("a digest is not a name that one can choose: give --tag a name and a tag")
    quiet = given.switch("quiet") or given.parse("progress", _progress) == "quiet"
    file = given.text("file")
    arguments = dict(each.partition("=")[::2] for each in parse_env(given.items("build-arg"), session.environ))
    options = (
        *(f"--{flag.name}={value}" for flag in PASSED for value in given.items(flag.name)),
        *(f"--{flag.name}" for flag in PASSED_SWITCHES if given.switch(flag.name)),
    )

    async def work(client: Client, context: Path) -> str:
        recipe = builder.Recipe(
            context=context,
            names=names,
            file=_found(file) if file else "",
            contexts=dict(each.partition("=")[::2] for each in given.items("build-context")),
            arguments={**await proxy_variables(session), **arguments},
            platform=",".join(given.items("platform")),
            refresh=given.switch("pull"),
            options=options,
        )
        buildah = Buildah(session.environ, _say_nothing if quiet else None)
        return await builder.build(client, buildah, recipe, lambda name: auth_for(session, name, needed=False))

    with build_context(path, session.stdin) as context:
        image_id = session.run(lambda client: work(client, context))
    if id_file := given.text("iidfile"):
        _write(Path(id_file), image_id)
    if not (quiet and names):  # `docker run $(docker build -q .)`
        session.echo(image_id if quiet else f"Successfully built {short_id(image_id.removeprefix('sha256:'))}")
    for name in names:
        session.echo(name.familiar() if quiet else f"Successfully tagged {name.familiar()}")


async def _say_nothing(_said: bytes) -> None:
    """Discard buildah's output."""


def _progress(text: str) -> str:
    if text not in _PROGRESS:
        raise ValueError(f"use one of {', '.join(_PROGRESS)}")
    return text


def _write(file: Path, text: str) -> None:
    try:
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise invalid(f"the image is built, but {file} cannot be written: {str(error.strerror).lower()}") from error


def _found(file: str) -> str:
    """Return the Dockerfile's absolute path, because buildah looks up relative paths in the build context first."""
    if file != "-" and not Path(file).is_file():
        raise invalid(f"there is no Dockerfile {file}: give its path from the present directory")
    return file if file == "-" else str(Path(file).absolute())
