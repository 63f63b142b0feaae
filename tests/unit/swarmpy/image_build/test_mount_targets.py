"""Relative targets of `RUN --mount` become absolute, or are refused."""

from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.image_build.mount_targets import StageState, needs_conversion, with_absolute_targets

BASE = StageState.of_image({"WorkingDir": "/go", "Env": ["HOME=/home/app"]})


def converted(steps: str, base: StageState = BASE) -> str:
    dockerfile = f"ARG GLOBAL=/global\nFROM box\n{steps}"
    result = with_absolute_targets(dockerfile, {"GIVEN": "/given"}, {0: base, 1: 0})
    assert result.count("\n") == dockerfile.count("\n")
    return result.rpartition("\n")[2]


@pytest.mark.parametrize(
    ("steps", "directory"),
    [
        ("", "/go"),
        ("WORKDIR /app/", "/app"),
        ('WORKDIR "/app"', "/app"),
        ("WORKDIR /app\nworkdir ../srv\nWORKDIR web", "/srv/web"),
        ("WORKDIR $HOME/src", "/home/app/src"),
        ("ENV A=/one B=two\nWORKDIR ${A}/$B\nENV A=/later", "/one/two"),
        ("ENV A /old-form\nWORKDIR $A", "/old-form"),
        ("ARG GLOBAL\nWORKDIR $GLOBAL", "/global"),
        ("ARG GIVEN=/default\nWORKDIR $GIVEN", "/given"),
        ("ARG HOME=/hidden\nWORKDIR $HOME", "/home/app"),
        ("WORKDIR ${UNSET:-/fallback}", "/fallback"),
        ("WORKDIR /parent\nFROM 0", "/parent"),
    ],
)
def test_target_is_resolved_against_the_working_directory(steps, directory):
    assert (
        converted(f"{steps}\nRUN --mount=type=bind,target=lock make")
        == f"RUN --mount=type=bind,target={directory}/lock make"
    )


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("--mount=type=cache,dst=.cache,sharing=locked", "--mount=type=cache,dst=/go/.cache,sharing=locked"),
        (
            "--network=none \\\n# why\n --mount=type=bind,target=. --mount=type=bind,target=/x",
            "--network=none  --mount=type=bind,target=/go --mount=type=bind,target=/x",
        ),
        ("--mount=type=bind,from=tools,rw,destination=./bin", "--mount=type=bind,from=tools,rw,destination=/go/bin"),
        ("--mount=type=ssh --mount=target=/src", "--mount=type=ssh --mount=type=bind,target=/src"),
        ("--mount=type=cache,target=$HOME/.npm", "--mount=type=cache,target=$HOME/.npm"),
        ("--mount=type=cache,target=${UNKNOWN}", "--mount=type=cache,target=${UNKNOWN}"),
        ('--mount=type=bind,target="/a b"', '--mount=type=bind,target="/a b"'),
    ],
)
def test_only_relative_targets_in_the_flags_change(flags, expected):
    assert converted(f"RUN {flags} echo --mount=target=x") == f"RUN {expected} echo --mount=target=x"


@pytest.mark.parametrize(
    ("steps", "base"),
    [
        ("", StageState()),
        ("WORKDIR ${MAYBE_SET:-/app}", StageState()),
        ("WORKDIR relative", StageState.of_image({"OnBuild": ["WORKDIR /app"]})),
        ("WORKDIR ${HOME%/*}", BASE),
        ("WORKDIR '/$HOME'", BASE),
        ("WORKDIR /a,b", BASE),
    ],
)
def test_unknown_working_directory_is_refused_with_the_edit(steps, base):
    with pytest.raises(SwarmError, match=r"line 4 .* `target=uv.lock`: .* `target=/app/uv.lock` .*--builder docker"):
        converted(f"{steps}\nRUN --mount=type=bind,source=uv.lock,target=uv.lock uv sync", base)
    assert converted(f"{steps}\nRUN --mount=type=secret,target=key make", base).endswith("target=key make")


def test_writable_mount_of_the_context_is_refused():
    with pytest.raises(SwarmError, match="change your files: replace the mount with COPY"):
        converted("RUN --mount=type=bind,target=.,rw make")


def test_absolute_targets_need_no_conversion():
    assert not needs_conversion("FROM box\nRUN --mount=type=cache,target=/cache --mount=type=ssh make")
    assert needs_conversion("FROM box\nRUN --mount=type=cache,dst=cache make")
    assert needs_conversion("FROM box\nRUN --mount=target=/src make")
