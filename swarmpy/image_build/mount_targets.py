"""Makes the relative targets of `RUN --mount` absolute, which buildah 1.28 requires. No I/O.

Docker resolves them against the step's working directory. That comes from the base image, from WORKDIR, and from the
variables in its argument, so this module follows those through the stages:

    ENV APP=/srv/app
    WORKDIR $APP
    RUN --mount=type=bind,source=uv.lock,target=uv.lock uv sync      becomes      target=/srv/app/uv.lock

A variable whose value is unknown stays unexpanded. If the working directory depends on such a variable, a step
that needs it to resolve a relative target is refused.

In buildah 1.28, a mount without a `type` inherits the type of the previous mount. So this module also adds the default,
`type=bind`, explicitly.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.parsing.dockerfile import (
    MOUNT_TARGET_KEYS,
    expand_variables,
    parse_instructions,
    parse_mounts,
    split_quoted,
)

_UNKNOWN: Final = "$?"
_FLAGS: Final = re.compile(r"(?:--\S+\s+)*")
_TARGET: Final = re.compile(rf"(?<=[=,])({'|'.join(MOUNT_TARGET_KEYS)})=([^,]+)")
_PLAIN_PATH: Final = re.compile(r"[\w./@+-]+")
_WRITABLE: Final = frozenset({"rw", "readwrite"})
_MAY_BE_RELATIVE: Final = ("secret", "ssh")
"""The types of mounts for which buildah accepts a relative target."""


@dataclass(frozen=True)
class StageState:
    """The working directory and the variables at one point of a stage. An ENV hides an ARG of the same name."""

    workdir: str = _UNKNOWN
    env: Mapping[str, str] = field(default_factory=dict)
    args: Mapping[str, str] = field(default_factory=dict)
    is_env_known: bool = False

    @classmethod
    def of_image(cls, settings: Mapping[str, Any]) -> StageState:
        """Return the state after FROM, given the `config` object of the image's configuration."""
        if settings.get("OnBuild"):
            return cls()
        env = dict(entry.partition("=")[::2] for entry in settings.get("Env") or ())
        return cls(settings.get("WorkingDir") or "/", env, is_env_known=True)

    def expand(self, text: str) -> str:
        return expand_variables(text, {**self.args, **self.env}) if self.is_env_known else text


def needs_conversion(dockerfile: str) -> bool:
    """Return whether a `RUN --mount` must be rewritten for buildah: it has no type, or its target may be relative."""
    return any(
        "type" not in mount or not mount.get(key, "/").startswith("/")
        for word, rest, _ in parse_instructions(dockerfile)
        if word == "RUN"
        for mount in parse_mounts(rest.split())
        for key in MOUNT_TARGET_KEYS
    )


def with_absolute_targets(dockerfile: str, arguments: Mapping[str, str], bases: Mapping[int, StageState | int]) -> str:
    """Return the Dockerfile with its `RUN --mount` targets made absolute. The number of lines stays the same.

    Args:
        arguments: the values of ARGs.
        bases: for each stage that will be built, the state of its base image, or the number of the stage it extends.

    Raises:
        SwarmError: NOT_SUPPORTED if a step of those stages cannot be converted. The message suggests an edit.
    """
    lines = dockerfile.split("\n")
    states = {-1: StageState(is_env_known=True)}  # stage -1 holds the ARGs before the first FROM
    for word, rest, numbers in parse_instructions(dockerfile):
        stage = len(states) - 2
        if word == "FROM":
            base = bases.get(stage + 1, StageState())
            states[stage + 1] = states[base] if isinstance(base, int) else base
        elif word != "RUN":
            states[stage] = _after(states[stage], word, rest, arguments, states[-1].args)
        elif stage in bases and (changed := _convert_step(rest, states[stage], numbers.start + 1)) != rest:
            lines[numbers.start : numbers.stop] = [*[""] * (len(numbers) - 1), f"RUN {changed}"]
    return "\n".join(lines)


def _after(
    state: StageState, word: str, rest: str, arguments: Mapping[str, str], global_args: Mapping[str, str]
) -> StageState:
    """Return the state after an instruction."""
    words = split_quoted(rest)
    # `split_quoted` removes quotes and escapes, so afterwards a literal `$` looks like a variable.
    has_literal_dollar = "\\$" in rest or ("$" in rest and "'" in rest)

    def value(text: str) -> str:
        return _UNKNOWN if has_literal_dollar else state.expand(text)

    pairs = [word.partition("=") for word in words]
    match word:
        case "WORKDIR":
            return replace(state, workdir=posixpath.join(state.workdir, value(" ".join(words))))
        case "ENV" if words and "=" not in words[0]:
            return replace(state, env={**state.env, words[0]: value(" ".join(words[1:]))})
        case "ENV":
            return replace(state, env={**state.env, **{name: value(text) for name, _, text in pairs}})
        case "ARG":
            defaults = {name: value(text) if sign else global_args.get(name, "") for name, sign, text in pairs}
            return replace(
                state, args={**state.args, **{name: arguments.get(name, defaults[name]) for name in defaults}}
            )
    return state


def _convert_step(rest: str, state: StageState, line: int) -> str:
    """Return the arguments of a RUN with its `--mount` flags converted. The command itself is never changed."""
    flags = _FLAGS.match(rest)
    assert flags is not None
    return re.sub(r"--mount=\S+", lambda flag: _convert_mount(flag[0], state, line), flags[0]) + rest[flags.end() :]


def _convert_mount(flag: str, state: StageState, line: int) -> str:
    (mount,) = parse_mounts([flag])
    if "type" not in mount:
        flag = flag.replace("--mount=", "--mount=type=bind,", 1)
    found = _TARGET.search(flag)
    if found is None or state.expand(found[2]).lstrip("\"'").startswith(("/", "$")):
        return flag
    kind, target = mount.get("type", "bind"), f"{found[1]}={found[2]}"
    if kind == "bind" and not mount.get("from") and _WRITABLE.intersection(mount):
        raise _unsupported(line, f"would let the mount at `{target}` change your files", "replace the mount with COPY")
    if not _PLAIN_PATH.fullmatch(state.workdir):
        if kind in _MAY_BE_RELATIVE:
            return flag
        example = posixpath.normpath(f"/app/{found[2]}")
        edit = f"write the whole path, such as `{found[1]}={example}` if the working directory is /app"
        raise _unsupported(line, f"cannot mount at the relative path `{target}`", edit)
    path = posixpath.join(state.workdir, found[2])
    return flag[: found.start(2)] + (path if "$" in path else posixpath.normpath(path)) + flag[found.end(2) :]


def _unsupported(line: int, problem: str, edit: str) -> SwarmError:
    return SwarmError(
        Code.NOT_SUPPORTED,
        f"line {line} of the Dockerfile: this version of buildah {problem}: {edit}, install a newer buildah, or build "
        "with Docker (`stack deploy --builder docker`)",
    )
