"""The seccomp section of a container's OCI spec, from the default profile or a user-supplied one."""

from __future__ import annotations

import errno
from collections.abc import Iterable, Mapping
from functools import cache
from types import MappingProxyType
from typing import Any, Final

from swarmpy.errors import precondition
from swarmpy.model.spec.seccomp import Condition, Rule, parse_kernel_version, parse_profile
from swarmpy.worker.oci.inputs import NodeContainerFeatures
from swarmpy.worker.oci.syscalls import ALWAYS_ALLOWED, BY_ARCHITECTURE, BY_CAPABILITY, NEVER_ALLOWED, SOCKET_FAMILIES

_ALLOW: Final = "SCMP_ACT_ALLOW"
_DENY: Final = "SCMP_ACT_ERRNO"
_CAP_SYS_ADMIN: Final = "CAP_SYS_ADMIN"
_ALL_BITS: Final = 2**64 - 1
_ARCHITECTURES: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        # X32 is omitted: distributions disable it, and its rules account for a tenth of a container's start time.
        "x86_64": ("SCMP_ARCH_X86_64", "SCMP_ARCH_X86"),
        "arm64": ("SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"),
        "ppc64le": ("SCMP_ARCH_PPC64LE",),
        "s390x": ("SCMP_ARCH_S390X", "SCMP_ARCH_S390"),
        "riscv64": ("SCMP_ARCH_RISCV64",),
    }
)
_DOCKER_ARCH_NAMES: Final[Mapping[str, str]] = MappingProxyType({"x86_64": "amd64"})
_PERSONALITIES: Final = (0x0, 0x0008, 0x20000, 0x20008, 0xFFFFFFFF)
"""The allowed `personality` arguments: Linux, 32-bit, uname 2.6, both of those, and querying the current value."""

_DENIED_PERSONALITIES: Final = 0xFFC0000
"""The flags from ADDR_NO_RANDOMIZE to ADDR_LIMIT_3GB, which debuggers and `setarch` ask for."""
_SOCKET_FAMILY_COUNT: Final = 64

_CLONE_NAMESPACES: Final = 0x7E020000
"""Every CLONE_NEW* flag but CLONE_NEWTIME, which clone cannot be given."""


@cache
def default_profile(
    arch: str, capabilities: frozenset[str], *, has_enosys_stub: bool = True
) -> Mapping[str, Any] | None:
    """Return the default profile, or None for an unsupported architecture. The result is cached; do not modify it.

    Args:
        arch: as in `uname -m`, but `arm64` for aarch64.
        capabilities: the container's capabilities.
        has_enosys_stub: the runtime makes system calls that are newer than its libseccomp fail with ENOSYS, as runc
            does. Only then does a libc fall back to older ones. Otherwise ENOSYS is the profile's default, and the
            known calls get their EPERM from rules. Both variants allow the same calls.
    """
    if arch not in _ARCHITECTURES:
        return None
    named = {*ALWAYS_ALLOWED, *BY_ARCHITECTURE.get(arch, ())}
    for capability in capabilities:
        named.update(BY_CAPABILITY.get(capability, ()))
    rules = [_allow_rule(sorted(named))]
    rules += _allow_values("socket", SOCKET_FAMILIES)
    rules += _allow_values("personality", _PERSONALITIES)
    flags_at = 1 if arch == "s390x" else 0
    if _CAP_SYS_ADMIN not in capabilities:
        rules.append(_allow_rule(["clone"], _masked_argument(flags_at, _CLONE_NAMESPACES, 0)))
        # seccomp cannot inspect clone3's flags behind their pointer. ENOSYS makes libc fall back to clone.
        rules.append({"names": ["clone3"], "action": _DENY, "errnoRet": errno.ENOSYS})
    return {
        "defaultAction": _DENY,
        "defaultErrnoRet": errno.EPERM if has_enosys_stub else errno.ENOSYS,
        "architectures": list(_ARCHITECTURES[arch]),
        "syscalls": rules if has_enosys_stub else rules + _deny_rules(named, flags_at),
    }


def _deny_rules(allowed: set[str], flags_at: int) -> list[dict[str, Any]]:
    """Return rules that give EPERM to the known calls and arguments that the default profile does not allow."""
    known = {*NEVER_ALLOWED, *(name for names in BY_CAPABILITY.values() for name in names)}
    rules = [_allow_rule(sorted(known - allowed - {"clone", "clone3"}))]
    rules += _allow_values("socket", set(range(_SOCKET_FAMILY_COUNT)).difference(SOCKET_FAMILIES))
    rules += [
        _allow_rule(["personality"], _masked_argument(0, bit | 1 << 31, bit)) for bit in _bits(_DENIED_PERSONALITIES)
    ]
    if "clone" not in allowed:
        rules += [_allow_rule(["clone"], _masked_argument(flags_at, bit, bit)) for bit in _bits(_CLONE_NAMESPACES)]
    return [{**rule, "action": _DENY, "errnoRet": errno.EPERM} for rule in rules]


def _bits(mask: int) -> list[int]:
    return [1 << position for position in range(mask.bit_length()) if mask >> position & 1]


def convert_profile(text: str, features: NodeContainerFeatures, capabilities: frozenset[str]) -> dict[str, Any]:
    """Convert a user's Docker seccomp profile to OCI form, evaluating its conditions for this node and container.

    Raises:
        SwarmError: INVALID_ARGUMENT for a malformed profile; FAILED_PRECONDITION if this node has no seccomp.
    """
    if not features.seccomp:
        raise precondition(
            "this node's kernel has no seccomp support: run the container on another node, or without a seccomp profile"
        )
    parsed = parse_profile(text)
    native = _ARCHITECTURES.get(features.arch, ("",))[0]
    mapped = [(m.architecture, *(m.sub_architectures or ())) for m in parsed.arch_map or () if m.architecture == native]
    found: dict[str, Any] = {
        "defaultAction": parsed.default_action,
        "architectures": list(parsed.architectures or (mapped[0] if mapped else ())),
        "syscalls": [
            _convert_rule(rule)
            for rule in parsed.syscalls or ()
            if (rule.includes is None or _condition_matches(rule.includes, features, capabilities, require_all=True))
            and (
                rule.excludes is None
                or not _condition_matches(rule.excludes, features, capabilities, require_all=False)
            )
        ],
    }
    if parsed.default_errno_ret is not None:
        found["defaultErrnoRet"] = parsed.default_errno_ret
    if parsed.flags:
        found["flags"] = list(parsed.flags)
    return found


def _condition_matches(
    condition: Condition, features: NodeContainerFeatures, capabilities: frozenset[str], *, require_all: bool
) -> bool:
    """Return whether all (with `require_all`) or any parts of a condition hold. Unset parts are ignored."""
    parts = []
    if condition.caps:
        parts.append((all if require_all else any)(name in capabilities for name in condition.caps))
    if condition.arches:
        parts.append(_DOCKER_ARCH_NAMES.get(features.arch, features.arch) in condition.arches)
    if condition.min_kernel:
        parts.append(parse_kernel_version(features.kernel) >= parse_kernel_version(condition.min_kernel))
    return all(parts) if require_all else any(parts)


def _convert_rule(rule: Rule) -> dict[str, Any]:
    converted: dict[str, Any] = {"names": list(rule.names or (rule.name,)), "action": rule.action}
    if rule.errno_ret is not None:
        converted["errnoRet"] = rule.errno_ret
    if rule.args:
        converted["args"] = [
            {"index": a.index, "value": a.value, "valueTwo": a.value_two, "op": a.op} for a in rule.args
        ]
    return converted


def _allow_rule(names: list[str], *arguments: dict[str, object]) -> dict[str, Any]:
    rule: dict[str, Any] = {"names": names, "action": _ALLOW}
    if arguments:
        rule["args"] = list(arguments)
    return rule


def _allow_values(name: str, values: Iterable[int]) -> list[dict[str, Any]]:
    """Return rules that allow a call if its first argument is one of `values`, and not otherwise.

    runc compiles the profile for every health check, and a rule with an argument costs it as much as several plain
    ones. Two patterns that differ in one bit therefore become one that ignores this bit: 4, 5, 6 and 7 become 01xx.
    """
    patterns = {(_ALL_BITS, value) for value in values}
    for bit in (1 << position for position in range(_ALL_BITS.bit_length())):
        for mask, value in sorted(patterns):
            if value & bit and (mask, value ^ bit) in patterns:
                patterns -= {(mask, value), (mask, value ^ bit)}
                patterns.add((mask ^ bit, value ^ bit))
    return [_allow_rule([name], _masked_argument(0, mask, value)) for mask, value in sorted(patterns)]


def _masked_argument(index: int, mask: int, value: int) -> dict[str, object]:
    """Return the condition that an argument's bits in `mask` equal `value`."""
    return {"index": index, "value": mask, "valueTwo": value, "op": "SCMP_CMP_MASKED_EQ"}
