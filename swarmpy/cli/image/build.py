"""`swarmpy image build`: build with the installed buildah, then import the image into the node."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.image.credentials import auth_for, proxy_env
from swarmpy.cli.session import Session
from swarmpy.errors import invalid
from swarmpy.parsing.pairs import parse_env
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client

_PROGRESS_MODES: Final = ("auto", "plain", "quiet")
BUILDAH_FLAGS: Final = (
    Flag("add-host", "NAME:ADDRESS", "Add a host-to-IP mapping to /etc/hosts during the build", many=True),
    Flag("cache-from", "IMAGE", "Repository to pull cached layers from", many=True),
    Flag("cache-to", "IMAGE", "Repository to push cached layers to", many=True),
    Flag("label", "KEY=VALUE", "Set a label on the image", many=True),
    Flag("memory", "BYTES", "Memory limit for each build step", short="m", many=True),
    Flag("network", "MODE", "Network mode for RUN instructions: default, host or none", many=True),
    Flag("secret", "SECRET", "Secret to expose to the build: id=NAME,src=FILE", many=True),
    Flag("shm-size", "BYTES", "Size of /dev/shm for build steps", many=True),
    Flag("ssh", "SOCKET", "SSH agent socket to expose to the build", many=True),
    Flag("target", "STAGE", "Target build stage", many=True),
    Flag("ulimit", "NAME=SOFT[:HARD]", "Set a ulimit for build steps", many=True),
)
"""Flags passed to buildah unchanged."""
BUILDAH_BOOLEAN_FLAGS: Final = (
    Flag("force-rm", "", "Remove intermediate containers even if the build fails"),
    Flag("no-cache", "", "Do not use the build cache"),
    Flag("rm", "", "Remove intermediate containers (default)"),
    Flag("squash", "", "Squash the layers into a single layer"),
)
BUILD_FLAGS: Final = (
    Flag("build-arg", "NAME[=VALUE]", "Set a build-time variable (ARG)", many=True),
    Flag("build-context", "NAME=PLACE", "Additional build context", many=True),
    *BUILDAH_FLAGS,
    *BUILDAH_BOOLEAN_FLAGS,
    Flag("file", "FILE", "Path of the Dockerfile (default: PATH/Dockerfile)", short="f"),
    Flag("iidfile", "FILE", "Write the image ID to a file"),
    Flag("load", "", "Load the result into the node (always done)"),
    Flag("platform", "OS/ARCH", "Target platform", many=True),
    Flag("progress", "|".join(_PROGRESS_MODES), "Type of progress output; quiet is the same as -q (default: auto)"),
    Flag("pull", "", "Always try to pull newer base images"),
    Flag("quiet", "", "Suppress the build output and only print the image name", short="q"),
    Flag("tag", "NAME[:TAG]", "Name and optional tag of the image", short="t", many=True),
)
UNSUPPORTED_FLAGS: Final = """
allow= annotation= attest= builder= call= cgroup-parent= check compress cpu-period= cpu-quota= cpu-shares/c=
cpuset-cpus= cpuset-mems= disable-content-trust! isolation= memory-swap= metadata-file= no-cache-filter= output/o=
provenance= push sbom= security-opt=
"""


@click.command()
@add_flags(BUILD_FLAGS)
@unsupported_flags(UNSUPPORTED_FLAGS)
@click.argument("path", metavar="PATH|-")
@click.pass_obj
def build(session: Session, /, path: str, **values: Any) -> None:
    """Build an image from the Dockerfile in PATH, and load it into this node.

    With `-`, read a Dockerfile or a tar archive of the build context from standard input.
    """
    from swarmpy.cli.image.build_context import build_context
    from swarmpy.image_build import builder
    from swarmpy.image_build.buildah import Buildah
    from swarmpy.registry.reference import parse_reference

    flags = FlagValues(values, BUILD_FLAGS)
    names = [parse_reference(text) for text in flags.items("tag")]
    if any(name.digest for name in names):
        raise usage_error("--tag cannot contain a digest: use NAME[:TAG]")
    quiet = flags.enabled("quiet") or flags.parse("progress", _parse_progress) == "quiet"
    file = flags.text("file")
    arguments = dict(argument.partition("=")[::2] for argument in parse_env(flags.items("build-arg"), session.environ))
    options = (
        *(f"--{flag.name}={value}" for flag in BUILDAH_FLAGS for value in flags.items(flag.name)),
        *(f"--{flag.name}" for flag in BUILDAH_BOOLEAN_FLAGS if flags.enabled(flag.name)),
    )

    async def work(client: Client, context: Path) -> str:
        recipe = builder.BuildSpec(
            context=context,
            names=names,
            file=_resolve_dockerfile(file) if file else "",
            contexts=dict(argument.partition("=")[::2] for argument in flags.items("build-context")),
            arguments={**await proxy_env(session), **arguments},
            platform=",".join(flags.items("platform")),
            refresh=flags.enabled("pull"),
            options=options,
        )
        buildah = Buildah(session.environ, _discard_output if quiet else None)
        return await builder.build(client, buildah, recipe, lambda name: auth_for(session, name, needed=False))

    with build_context(path, session.stdin) as context:
        image_id = session.run(lambda client: work(client, context))
    if id_file := flags.text("iidfile"):
        _write_id_file(Path(id_file), image_id)
    # With -q, print either the tags or the ID, but not both, so that `docker run $(docker build -q .)` works.
    if not (quiet and names):
        session.echo(image_id if quiet else f"Successfully built {short_id(image_id.removeprefix('sha256:'))}")
    for name in names:
        session.echo(name.familiar() if quiet else f"Successfully tagged {name.familiar()}")


async def _discard_output(_output: bytes) -> None:
    """Discard buildah's output."""


def _parse_progress(text: str) -> str:
    if text not in _PROGRESS_MODES:
        raise ValueError(f"use one of {', '.join(_PROGRESS_MODES)}")
    return text


def _write_id_file(file: Path, text: str) -> None:
    try:
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise invalid(f"the image was built, but {file} cannot be written: {str(error.strerror).lower()}") from error


def _resolve_dockerfile(file: str) -> str:
    """Return the Dockerfile's absolute path, because buildah looks up relative paths in the build context first."""
    if file != "-" and not Path(file).is_file():
        raise invalid(f"Dockerfile {file} not found: give its path relative to the current directory")
    return file if file == "-" else str(Path(file).absolute())
