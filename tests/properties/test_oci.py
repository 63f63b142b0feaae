"""Properties of OCI specs: they serialize, reflect the request, and grant no more than the node has."""

from __future__ import annotations

import json
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.spec.kernel import ALL, CAPABILITIES, DEFAULT_CAPABILITIES
from swarmpy.model.spec.service_spec import ContainerSpec, Isolation, Resources, TaskSpec
from swarmpy.worker.oci.capabilities import effective_capabilities
from swarmpy.worker.oci.command import INIT_TARGET, build_argv, build_env
from swarmpy.worker.oci.inputs import BindMountSpec, NodeContainerFeatures, OciSpecInputs, TmpfsMountSpec
from swarmpy.worker.oci.mounts import build_mounts
from swarmpy.worker.oci.seccomp import default_profile
from swarmpy.worker.oci.spec import build_spec
from swarmpy.worker.oci.users import PasswdAndGroupFiles, User, resolve_user
from tests.support.oci import ImageValues

words = st.lists(st.text(min_size=1, max_size=8), max_size=3).map(tuple)
some = words.filter(bool)
capability = st.sampled_from((ALL, *CAPABILITIES))
paths = st.lists(st.sampled_from(("a", "b", "..", ".", "")), min_size=1, max_size=4).map(lambda p: "/" + "/".join(p))
wanted = st.lists(
    st.one_of(st.builds(BindMountSpec, st.just("/src"), paths), st.builds(TmpfsMountSpec, paths)), max_size=6
)


@given(some, words, words, words, st.booleans())
def test_argv_comes_from_the_service_or_the_image(
    entrypoint: tuple[str, ...], cmd: tuple[str, ...], command: tuple[str, ...], args: tuple[str, ...], init: bool
) -> None:
    made = build_argv(ContainerSpec(command=command, args=args, init=init), ImageValues(entrypoint=entrypoint, cmd=cmd))
    if init:
        assert made[:2] == (INIT_TARGET, "--")
        made = made[2:]
    assert made[: len(command or entrypoint)] == (command or entrypoint)
    rest = made[len(command or entrypoint) :]
    assert rest == (args or (() if command else cmd))


@given(st.lists(capability, max_size=5), st.lists(capability, max_size=5), st.frozensets(st.sampled_from(CAPABILITIES)))
def test_capabilities(add: list[str], drop: list[str], extra: frozenset[str]) -> None:
    available = extra | (set(add) - {ALL})
    given_ = effective_capabilities(add, drop, frozenset(available))
    assert set(given_) <= available
    assert set(add) - {ALL} <= set(given_)  # what is added is there, whatever is dropped
    assert not set(given_) & set(drop) - set(add)
    assert list(given_) == [name for name in CAPABILITIES if name in given_]
    if not add and not drop:
        assert set(given_) == DEFAULT_CAPABILITIES & available


@given(st.frozensets(st.sampled_from(CAPABILITIES)), st.sampled_from(CAPABILITIES))
def test_adding_a_capability_never_blocks_a_syscall(held: frozenset[str], more: str) -> None:
    assert allowed(held) <= allowed(held | {more})


def allowed(held: frozenset[str]) -> set[str]:
    made = default_profile("x86_64", held)
    assert made is not None
    return {name for rule in made["syscalls"] if rule["action"] == "SCMP_ACT_ALLOW" for name in rule["names"]}


@given(wanted)
def test_mounts_are_ordered_by_depth(binds: list[BindMountSpec | TmpfsMountSpec]) -> None:
    made = build_mounts(binds)
    targets = [mount["destination"] for mount in made]
    assert len(set(targets)) == len(targets)
    depths = [0 if target == "/" else target.count("/") for target in targets]
    assert depths == sorted(depths)
    assert all(target.startswith("/") and ".." not in target.split("/") for target in targets)


env = st.dictionaries(st.text("ABC_", min_size=1, max_size=3), st.text(max_size=5), max_size=4)


@given(env, env, env)
def test_last_environment_definition_wins(theirs: dict[str, str], ours: dict[str, str], last: dict[str, str]) -> None:
    image = ImageValues(env=tuple(f"{name}={value}" for name, value in theirs.items()))
    made = build_env(image, ours, last.items())
    assert {name: made[name] for name in (*theirs, *ours, *last)} == {**theirs, **ours, **last}
    assert "PATH" in made


@given(
    st.builds(ContainerSpec, command=some, tty=st.booleans(), read_only=st.booleans(), sysctls=env),
    st.builds(
        Resources, nano_cpus=st.integers(0, 10**11), memory_bytes=st.integers(0, 1 << 40), pids=st.integers(0, 99)
    ),
    st.booleans(),
    st.booleans(),
)
def test_every_spec_serializes_to_json(
    container: ContainerSpec, limits: Resources, unified: bool, privileged: bool
) -> None:
    bundle = OciSpecInputs(hostname="h", user=User(), env={"A": "b"}, netns="/n", cgroup="/g")
    container = msgspec.structs.replace(container, isolation=Isolation(privileged=privileged))
    spec: dict[str, Any] = build_spec(
        TaskSpec(container=container, limits=limits),
        ImageValues(),
        bundle,
        NodeContainerFeatures(arch="x86_64", unified=unified),
    )
    assert json.loads(json.dumps(spec)) == spec
    kinds = {namespace["type"] for namespace in spec["linux"]["namespaces"]}
    assert kinds >= {"mount", "pid", "ipc", "uts", "network"}
    assert ("cgroup" in kinds) == unified
    assert ("seccomp" in spec["linux"]) != privileged


@given(st.text("ab:0\n,x", max_size=40), st.text("ab:0\n,x", max_size=40), st.integers(0, 2**31 - 1))
def test_numeric_user_resolves_with_any_account_files(passwd: str, group: str, uid: int) -> None:
    found = resolve_user(f"{uid}:{uid}", (), PasswdAndGroupFiles(passwd, group))
    assert found.groups[0] == found.gid
