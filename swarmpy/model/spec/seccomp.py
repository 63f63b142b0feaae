"""Custom seccomp profiles in Docker's JSON format, a superset of the format that runtimes read."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from swarmpy.errors import invalid
from swarmpy.util.units import is_whole_number

UNCONFINED: Final = "unconfined"
MAX_PROFILE_BYTES: Final = 256 * 1024

Action = Literal[
    "SCMP_ACT_KILL",
    "SCMP_ACT_KILL_PROCESS",
    "SCMP_ACT_KILL_THREAD",
    "SCMP_ACT_TRAP",
    "SCMP_ACT_ERRNO",
    "SCMP_ACT_TRACE",
    "SCMP_ACT_ALLOW",
    "SCMP_ACT_LOG",
]
Comparison = Literal[
    "SCMP_CMP_NE",
    "SCMP_CMP_LT",
    "SCMP_CMP_LE",
    "SCMP_CMP_EQ",
    "SCMP_CMP_GE",
    "SCMP_CMP_GT",
    "SCMP_CMP_MASKED_EQ",
]


class _ProfileStruct(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Base of the profile structs. Unknown keys are rejected, because ignoring one could change what is allowed."""


class Argument(_ProfileStruct, frozen=True):
    index: int
    value: int
    op: Comparison
    value_two: int = 0


class Condition(_ProfileStruct, frozen=True):
    """A condition for applying a rule. `arches` use Docker's names, such as `amd64`; `min_kernel` is like `4.8`."""

    caps: tuple[str, ...] | None = None
    arches: tuple[str, ...] | None = None
    min_kernel: str = ""


class Rule(_ProfileStruct, frozen=True):
    """The action for a set of system calls. `name` is the legacy, single-call form of `names`."""

    action: Action
    names: tuple[str, ...] | None = None
    name: str = ""
    errno_ret: int | None = None
    args: tuple[Argument, ...] | None = None
    comment: str = ""
    includes: Condition | None = None
    excludes: Condition | None = None


class Architecture(_ProfileStruct, frozen=True):
    architecture: str
    sub_architectures: tuple[str, ...] | None = None


class Profile(_ProfileStruct, frozen=True):
    """A seccomp profile. `architectures` applies to every host; `arch_map` has an entry per host architecture."""

    default_action: Action
    default_errno_ret: int | None = None
    architectures: tuple[str, ...] | None = None
    arch_map: tuple[Architecture, ...] | None = None
    flags: tuple[str, ...] | None = None
    syscalls: tuple[Rule, ...] | None = None


def parse_profile(text: str) -> Profile:
    """Parse and validate a profile's JSON.

    Raises:
        SwarmError: INVALID_ARGUMENT, with the location of the error.
    """
    size_bytes = len(text.encode("utf-8", "surrogatepass"))
    if size_bytes > MAX_PROFILE_BYTES:
        raise invalid(f"the seccomp profile is {size_bytes} bytes: the maximum is {MAX_PROFILE_BYTES}")
    try:
        profile = msgspec.json.decode(text, type=Profile)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise invalid(f"not a seccomp profile: {error}") from error
    if profile.architectures and profile.arch_map:
        raise invalid("not a seccomp profile: it has both architectures and archMap; keep one of them")
    for number, rule in enumerate(profile.syscalls or ()):
        if bool(rule.names) == bool(rule.name):
            raise invalid(f"not a seccomp profile: syscalls[{number}] needs names or name, but not both")
        for condition in (rule.includes, rule.excludes):
            if condition is not None and condition.min_kernel:
                parse_kernel_version(condition.min_kernel)
    return profile


def parse_kernel_version(text: str) -> tuple[int, int]:
    """Return the major and minor version of a kernel release such as `6.1.0-18-amd64`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the text does not start with them.
    """
    major, _, rest = text.partition(".")
    minor = rest.split(".")[0].split("-")[0].split("+")[0]
    if not (is_whole_number(major) and is_whole_number(minor)):
        raise invalid(f"{text!r} is not a kernel version: use one such as 4.8")
    return int(major), int(minor)
