"""Seccomp profiles: the default matches Docker's, and conditions in custom profiles are evaluated."""

from __future__ import annotations

import itertools
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.oci.inputs import NodeContainerFeatures
from swarmpy.worker.oci.seccomp import convert_profile, default_profile

ALLOW, ERRNO = "SCMP_ACT_ALLOW", "SCMP_ACT_ERRNO"
NODE = NodeContainerFeatures(arch="x86_64", kernel="6.1.0-18-amd64")


def dockers() -> dict[str, set[str]]:
    text = (Path(__file__).parents[3] / "testdata" / "oci" / "docker_seccomp.txt").read_text()
    blocks = [block.split() for block in text.split("\n\n")[1:]]
    return {condition: set(names) for condition, *names in blocks}


def calls(rules: Mapping[str, Any]) -> set[str]:
    """Return what is allowed whatever its arguments."""
    found = [rule["names"] for rule in rules["syscalls"] if rule["action"] == ALLOW and "args" not in rule]
    return {name for names in found for name in names}


@pytest.mark.parametrize("arch", ["x86_64", "arm64", "ppc64le", "s390x", "riscv64"])
def test_default_profile_allows_the_same_syscalls_as_docker(arch: str) -> None:
    table = dockers()
    plain = default_profile(arch, frozenset())
    assert plain is not None
    assert calls(plain) ^ (table["always"] | table[arch]) == set()
    for capability in (name for name in table if name.startswith("CAP_")):
        held = default_profile(arch, frozenset({capability}))
        assert held is not None
        assert (calls(held) - calls(plain)) ^ table[capability] == set(), capability


def allowed_values(call: str) -> set[int]:
    """Return every 64-bit first argument that the default profile allows for a call."""
    profile = default_profile("x86_64", frozenset())
    assert profile is not None
    values = set()
    for (condition,) in (rule["args"] for rule in profile["syscalls"] if rule["names"] == [call]):
        assert (condition["index"], condition["op"]) == (0, "SCMP_CMP_MASKED_EQ")
        ignored_bits = [(0, 1 << bit) for bit in range(64) if not condition["value"] >> bit & 1]
        assert len(ignored_bits) < 8
        values |= {condition["valueTwo"] + sum(bits) for bits in itertools.product(*ignored_bits)}
    return values


def test_default_profile_allows_the_same_address_families_as_docker() -> None:
    assert allowed_values("socket") == set(map(int, dockers()["socket"]))


def test_default_profile_allows_the_same_personalities_as_docker() -> None:
    assert allowed_values("personality") == {0, 8, 0x20000, 0x20008, 0xFFFFFFFF}


def made(abilities: NodeContainerFeatures = NODE, held: frozenset[str] = frozenset(), **profile: Any) -> dict[str, Any]:
    return convert_profile(json.dumps({"defaultAction": ERRNO, **profile}), abilities, held)


def allowed(rule: dict[str, Any], abilities: NodeContainerFeatures = NODE, held: frozenset[str] = frozenset()) -> bool:
    return bool(made(abilities, held, syscalls=[{"names": ["mount"], "action": ALLOW, **rule}])["syscalls"])


def test_custom_profile_is_converted_to_oci_form() -> None:
    arguments = [{"index": 0, "value": 40, "op": "SCMP_CMP_NE"}]
    rules = [
        {
            "names": ["socket"],
            "action": ALLOW,
            "args": arguments,
            "comment": "no vsock",
            "includes": {},
            "excludes": {},
        },
        {"name": "clone3", "action": ERRNO, "errnoRet": 38, "args": None},
    ]
    assert made(defaultErrnoRet=1, flags=["SECCOMP_FILTER_FLAG_LOG"], syscalls=rules) == {
        "defaultAction": ERRNO,
        "defaultErrnoRet": 1,
        "architectures": [],
        "flags": ["SECCOMP_FILTER_FLAG_LOG"],
        "syscalls": [
            {"names": ["socket"], "action": ALLOW, "args": [{**arguments[0], "valueTwo": 0}]},
            {"names": ["clone3"], "action": ERRNO, "errnoRet": 38},
        ],
    }


def test_architectures_are_those_of_the_node() -> None:
    entries = [
        {"architecture": "SCMP_ARCH_AARCH64", "subArchitectures": ["SCMP_ARCH_ARM"]},
        {"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]},
    ]
    assert made(archMap=entries)["architectures"] == ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]
    assert made(NodeContainerFeatures(arch="arm64"), archMap=entries)["architectures"] == [
        "SCMP_ARCH_AARCH64",
        "SCMP_ARCH_ARM",
    ]
    assert made(architectures=["SCMP_ARCH_X86"])["architectures"] == ["SCMP_ARCH_X86"]


def test_rule_conditions_are_evaluated() -> None:
    admin = frozenset({"CAP_SYS_ADMIN"})
    assert not allowed({"includes": {"caps": ["CAP_SYS_ADMIN"]}})
    assert allowed({"includes": {"caps": ["CAP_SYS_ADMIN"]}}, held=admin)
    assert not allowed({"includes": {"caps": ["CAP_SYS_ADMIN"], "arches": ["arm64"]}}, held=admin)
    assert allowed({"includes": {"arches": ["amd64"], "minKernel": "4.8"}})
    assert not allowed({"includes": {"minKernel": "6.10"}})
    assert not allowed({"excludes": {"caps": ["CAP_SYS_ADMIN"], "arches": ["arm64"]}}, held=admin)
    assert not allowed({"excludes": {"arches": ["arm64"]}}, NodeContainerFeatures(arch="arm64"))
    assert allowed({"excludes": {"caps": ["CAP_SYS_ADMIN"], "minKernel": "7.0"}})


@pytest.mark.parametrize(
    ("profile", "words"),
    [
        ({"defaultAction": "ALLOW"}, r"not a seccomp profile: Invalid enum value 'ALLOW' - at `\$.defaultAction`"),
        ({"sycalls": []}, "unknown field `sycalls`"),
        ({"syscalls": [{"action": ALLOW}]}, r"syscalls\[0\] needs names"),
        ({"architectures": ["SCMP_ARCH_X86"], "archMap": [{"architecture": "SCMP_ARCH_X86"}]}, "keep one of them"),
        (
            {"syscalls": [{"names": ["a"], "action": ALLOW, "includes": {"minKernel": "new"}}]},
            "'new' is not a kernel version",
        ),
    ],
)
def test_malformed_profile_is_rejected(profile: dict[str, Any], words: str) -> None:
    with pytest.raises(SwarmError, match=words) as caught:
        made(**profile)
    assert caught.value.code is Code.INVALID_ARGUMENT


def test_custom_profile_is_rejected_without_seccomp() -> None:
    with pytest.raises(SwarmError, match="this node's kernel has no seccomp"):
        made(NodeContainerFeatures(arch="x86_64", seccomp=False))
