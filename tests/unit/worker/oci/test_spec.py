"""Golden tests of the OCI runtime spec, in tests/testdata/oci/spec.txt. REWRITE=1 regenerates the file."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, Resources, TaskSpec
from swarmpy.worker.oci.command import build_env
from swarmpy.worker.oci.inputs import BindMountSpec, Device, NodeContainerFeatures, OciSpecInputs, TmpfsMountSpec
from swarmpy.worker.oci.spec import build_exec_process, build_spec
from swarmpy.worker.oci.users import PasswdAndGroupFiles, resolve_user
from tests.support.golden import check_golden
from tests.support.oci import ImageValues

SCENARIOS = Path(__file__).parents[3] / "testdata" / "oci" / "spec.txt"
ACCOUNTS = PasswdAndGroupFiles("root:x:0:0::/root:/bin/sh\nweb:x:101:102::/srv:/bin/sh\n", "web:x:102:\nlogs:x:7:web\n")


class Scenario:
    """The directives of one scenario, and the spec that comes of them."""

    def __init__(self) -> None:
        self.container = ContainerSpec()
        self.image = ImageValues()
        self.limits = Resources()
        self.reservations = Resources()
        self.abilities = NodeContainerFeatures(arch="x86_64")
        self.mounts: list[BindMountSpec | TmpfsMountSpec] = []
        self.devices: list[Device] = []
        self.netns = "/run/netns/t1"
        self.shown: str | None = None

    def take(self, line: str) -> None:
        word, _, rest = line.partition(" ")
        match word:
            case "show":
                self.shown = rest
            case "container":
                self.container = msgspec.json.decode(rest, type=ContainerSpec)
            case "image":
                self.image = msgspec.json.decode(rest, type=ImageValues)
            case "limits":
                self.limits = msgspec.json.decode(rest, type=Resources)
            case "reservations":
                self.reservations = msgspec.json.decode(rest, type=Resources)
            case "abilities":
                self.abilities = NodeContainerFeatures(**{"arch": "x86_64", **_frozen(json.loads(rest))})
            case "bind":
                source, target, *more = rest.split()
                options = dict(word.partition("=")[::2] for word in more)
                self.mounts.append(
                    BindMountSpec(
                        source,
                        target,
                        read_only="ro" in options,
                        recursive=options.get("recursive", ""),
                        may_have_submounts="file" not in options,
                    )
                )
            case "tmpfs":
                target, size = rest.split()
                self.mounts.append(TmpfsMountSpec(target, () if size == "0" else (f"size={size}",)))
            case "device":
                path, kind, major, minor = rest.split()
                self.devices.append(Device(path, kind, int(major), int(minor)))
            case "netns":
                self.netns = rest
            case _:
                raise AssertionError(f"no such directive: {line}")

    def spec(self) -> dict[str, Any]:
        bundle = OciSpecInputs(
            hostname="abc",
            user=resolve_user(self.container.user or self.image.user, self.container.groups, ACCOUNTS),
            env=build_env(self.image, {"SWARMPY_TASK_ID": "t1"}, [("B", "spec")]),
            netns=self.netns,
            cgroup="/swarmpy/key/t1",
            mounts=tuple(self.mounts),
            devices=tuple(self.devices),
        )
        task = TaskSpec(container=self.container, limits=self.limits, reservations=self.reservations)
        return build_spec(task, self.image, bundle, self.abilities)

    def text(self) -> str:
        try:
            shown: Any = json.loads(json.dumps(self.spec()))  # as it goes to containerd
        except SwarmError as error:
            return f"{error.code.value}: {error.message}"
        rules = shown["linux"].get("seccomp", {"syscalls": []})["syscalls"]
        sockets = [rule for rule in rules if rule["names"] == ["socket"]]
        for rule in sockets[1:]:
            rules.remove(rule)
        for rule in sockets[:1]:
            rule["args"] = f"{len(sockets)} patterns of address families"
        for rule in rules:
            if len(rule["names"]) > 1:
                rule["names"] = f"{len(rule['names'])} calls"
        for key in self.shown.split(".") if self.shown else ():
            shown = shown[key] if isinstance(shown, dict) else [m for m in shown if m["destination"] == key]
        return "\n".join(_lines(shown))


def _frozen(values: dict[str, Any]) -> dict[str, Any]:
    return {key: frozenset(value) if isinstance(value, list) else value for key, value in values.items()}


def _lines(value: Any, indent: str = "") -> list[str]:
    """JSON with each innermost value on one line, so that a spec is read at a glance."""
    short = json.dumps(value)
    if len(indent) + len(short) <= 110 or not isinstance(value, dict | list):
        return [indent + short]
    if isinstance(value, list):
        return [line for item in value for line in _lines(item, indent)]
    lines = []
    for key, item in value.items():
        inner = _lines(item, indent + "  ")
        lines += [f"{indent}{key}: {inner[0].strip()}"] if len(inner) == 1 else [f"{indent}{key}:", *inner]
    return lines


def test_specs_match_the_golden_file() -> None:
    written = SCENARIOS.read_text()
    blocks = []
    for block in written.strip().split("\n\n"):
        head = block.split("----")[0].strip().splitlines()
        scenario = Scenario()
        for line in head:
            if not line.startswith("#"):
                scenario.take(line)
        blocks.append("\n".join([*head, "----", scenario.text()]))
    check_golden(SCENARIOS, "\n\n".join(blocks) + "\n")


def test_exec_process_inherits_the_container_settings() -> None:
    scenario = Scenario()
    scenario.take('container {"image": "web", "user": "web", "args": ["serve"]}')
    spec = scenario.spec()
    process = build_exec_process(spec, ("true",), terminal=True)
    assert (process["args"], process["terminal"]) == (["true"], True)
    assert process["user"] == spec["process"]["user"]
    assert process["capabilities"] == spec["process"]["capabilities"]
    assert spec["process"]["args"] == ["serve"]
    assert build_exec_process(spec, ("true",), terminal=True, size=(80, 24))["consoleSize"] == {
        "width": 80,
        "height": 24,
    }
    freed = build_exec_process(spec, ("true",), capabilities=frozenset({"CAP_SYS_ADMIN", "CAP_CHOWN"}))
    assert freed["capabilities"]["effective"] == ["CAP_CHOWN", "CAP_SYS_ADMIN"]
