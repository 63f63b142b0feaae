"""The Docker CLI against a swarmpy node: containers, then a swarm."""

from __future__ import annotations

import asyncio
import gzip
import io
import os
import tarfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest
import pytest_asyncio

from swarmpy.model.spec.service_spec import ContainerSpec, Isolation, ServiceSpec, TaskSpec
from tests.support.buildkit_client import SessionFiles, attach_session, build, grpc_channel
from tests.support.docker_cli import TIMEOUT_S, Docker
from tests.support.images import ImageBuilder, busybox_entries, tar_bytes, write_layout_tar
from tests.support.single_node import single_node

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers", "docker")]
SOCKETS = """
[[docker.sockets]]
path = "HERE/docker.sock"

[[docker.sockets]]
path = "HERE/ci.sock"
profile = "project"
label = "project=ci"
folder = "HERE/ci"
"""
HALF_A_MEGABYTE = os.urandom(500_000)


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    path = tmp_path_factory.mktemp("images") / "box.tar"
    config = {"Cmd": ["sh"], "Env": ["PATH=/bin"]}
    box = ImageBuilder().layer(busybox_entries()).build(config, history=[{"created_by": "a test"}])  # to build on
    write_layout_tar(path, {"box:latest": box})
    yield path


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def docker(archive: Path, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Docker]:
    """The command line of a node that is in no swarm, with the image `box`."""
    builds = tmp_path_factory.mktemp("builds")
    storage = builds / "storage.conf"
    storage.write_text(f"[storage]\ndriver = 'vfs'\nrunroot = '{builds}/run'\ngraphroot = '{builds}/images'\n")
    sockets = SOCKETS.replace("HERE", str(builds))
    async with single_node(sockets, environ={"CONTAINERS_STORAGE_CONF": str(storage)}) as node:
        docker = Docker(node)
        docker.host = f"unix://{builds}/docker.sock"
        loaded = await docker(f"load -i {archive}")
        assert "Loaded image: box:latest" in loaded.out, loaded.err
        yield docker


@pytest.mark.parametrize(
    ("line", "status", "output"),
    [
        ("run --rm box echo hello", 0, "hello\n"),
        ("run --rm box sh -c 'exit 7'", 7, ""),
        ("run --rm box nosuch", 127, ""),
        ("run --rm -e A=1 -w /tmp -l x=y box sh -c 'echo $A; pwd'", 0, "1\n/tmp\n"),
        ("run --rm -v /var/lib/docker:/engine:ro box ls -d /engine/node.json", 0, "/engine/node.json\n"),
        ("run --rm -t box echo on a terminal", 0, "on a terminal\r\n"),
        ("run --rm -u 7777: box id -u", 0, "7777\n"),
        ("run --rm box ''", 127, ""),
    ],
)
async def test_run(docker: Docker, line: str, status: int, output: str) -> None:
    ran = await docker(line)
    assert (ran.status, ran.out) == (status, output), ran.err


async def test_archive_with_only_a_tag_is_loaded_by_id(docker: Docker, tmp_path: Path) -> None:
    """As others write layouts: `skopeo copy docker://... oci-archive:app.tar:1.0`."""
    write_layout_tar(tmp_path / "app.tar", {"1.0": ImageBuilder().layer(busybox_entries()).build({"Cmd": ["ls"]})})
    (tmp_path / "app.tar.gz").write_bytes(gzip.compress((tmp_path / "app.tar").read_bytes(), 1))
    loaded = await docker(f"load -i {tmp_path}/app.tar.gz")
    said, _, image_id = loaded.out.strip().rpartition(" ")
    assert said == "Loaded image ID:", loaded
    assert (await docker(f"run --rm {image_id} echo hello")).out == "hello\n"
    assert (await docker(f"rmi {image_id}")).status == 0


async def test_large_stdin_is_echoed_intact(docker: Docker) -> None:
    assert (await docker("run --rm -i box cat", HALF_A_MEGABYTE)).out == HALF_A_MEGABYTE.decode("latin-1")


async def test_container_lifecycle(docker: Docker) -> None:
    made = await docker("run -d --name web --label of=test box sh -c 'echo begun; sleep 1000'")
    container_id = made.out.strip()
    assert len(container_id) == 64
    assert (await docker("ps -q --no-trunc --filter label=of=test")).out.strip() == container_id
    assert (await docker("exec -i web cat", b"abc")).out == "abc"
    assert (await docker("exec -i web head -c 3", bytes(3_000_000))).status == 0  # what is not read does no harm
    assert (await docker("exec web sh -c 'exit 3'")).status == 3
    assert (await docker("exec web nosuch")).status == 127
    assert (await docker("logs web")).out == "begun\n"
    assert (await docker(f"inspect -f {{{{.State.Status}}}} {container_id[:8]}")).out == "running\n"
    assert "is running" in (await docker("rm web")).err
    assert (await docker("stop -t 0 web")).status == 0
    assert (await docker("wait web")).out.strip() == "137"
    taken = await docker("create --name web box")
    assert "is already in use by container" in taken.err
    assert (await docker("rm web")).out == "web\n"
    assert "No such container: web" in (await docker("inspect --type container web")).err


async def test_limits_are_applied_and_can_be_updated(docker: Docker) -> None:
    limits = "-m 64m --memory-swap 128m --cpu-shares 512 --cpuset-cpus 0"
    made = await docker(f"run -d --name limited {limits} box sleep 1000")
    assert made.status == 0, made.err
    changed = await docker("update --cpu-shares 256 --memory 80m --pids-limit 30 limited")
    assert changed.status == 0, changed.err
    in_force = await docker("exec limited sh -c 'cd /sys/fs/cgroup; cat */pids.max pids.max'")
    assert in_force.out == "30\n"
    fields = "{{.HostConfig.CpuShares}} {{.HostConfig.Memory}} {{.HostConfig.CpusetCpus}}"
    assert (await docker(f"inspect -f '{fields}' limited")).out == "256 83886080 0\n"
    await docker("rm -f limited")


async def test_pid_and_ipc_namespaces_are_shared(docker: Docker) -> None:
    await docker("run -d --name donor --ipc shareable box sh -c 'echo told > /dev/shm/note; sleep 1234'")
    seen = await docker("run --rm --pid container:donor --ipc container:donor box sh -c 'cat /dev/shm/note; ps'")
    assert seen.out.startswith("told\n"), seen.err
    assert "sleep 1234" in seen.out
    await docker("rm -f donor")


async def test_inspect_shows_requested_settings(docker: Docker) -> None:
    network = (await docker("network create 'a b'")).out[:12]
    await docker("network create second")
    started = await docker(f"run -d --name asked --network {network} --expose 3000 box sleep 1000")
    assert started.status == 0, started.err
    assert (await docker("ps -f expose=3000 --format {{.Ports}}")).out == "3000/tcp\n"
    assert (await docker("network connect --ip6 fd00::5 second asked")).status == 0
    address = await docker("inspect -f {{.NetworkSettings.Networks.second.IPAMConfig.IPv6Address}} asked")
    assert address.out == "fd00::5\n"
    await docker("rm -f asked")
    assert (await docker(f"network rm second {network}")).status == 0


async def test_run_image_by_id(docker: Docker) -> None:
    image_id = (await docker("images -q box")).out.strip()
    assert (await docker(f"run --rm {image_id} echo hello")).out == "hello\n"


async def test_export(docker: Docker) -> None:
    await docker("run --name changed box sh -c 'echo new > /tmp/note'")
    exported = await docker("export changed")
    with tarfile.open(fileobj=io.BytesIO(exported.out.encode("latin-1"))) as archive:
        names = archive.getnames()
    assert {"tmp/note", "bin/sh"} <= set(names), exported.err
    await docker("rm changed")


async def test_export_of_running_container_omits_mounts(docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "note").write_text("of the node")
    await docker(f"run -d --name busy -v {tmp_path}:/mounted box sh -c 'echo new > /tmp/note; sleep 1000'")
    exported = await docker("export busy")
    assert exported.status == 0, exported.err
    with tarfile.open(fileobj=io.BytesIO(exported.out.encode("latin-1"))) as archive:
        names = set(archive.getnames())
    assert {"tmp/note", "mounted", "bin/sh"} <= names
    assert not {"mounted/note", "sys/kernel", "proc/1"} & names
    await docker("rm -f busy")


async def test_import_creates_image_from_tar(docker: Docker) -> None:
    tree = tar_bytes(busybox_entries())
    made = await docker("import -c 'CMD echo imported' -m hello - tree:1", tree)
    assert made.out.startswith("sha256:"), made.err
    assert (await docker("run --rm tree:1")).out == "imported\n"
    assert (await docker("image inspect -f '{{.Id}}' tree:1")).out == made.out
    assert "is not a tar archive" in (await docker("import - bad:1", b"x" * 2048)).err
    assert (await docker("rmi tree:1")).status == 0
    assert "No such image: tree:1" in (await docker("rmi tree:1")).err


@pytest.mark.needs("ps")
async def test_top_shows_requested_columns(docker: Docker) -> None:
    await docker("run -d --name columns box sleep 1000")
    titles, row = (await docker("top columns -o pid,args")).out.splitlines()
    assert (titles.split(), row.split()[1:]) == (["PID", "COMMAND"], ["sleep", "1000"])
    assert "has no PID column" in (await docker("top columns -o args")).err
    await docker("rm -f columns")


async def test_cp_in_both_directions(docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "note").write_text("from here")
    await docker("create --name files box")
    assert (await docker(f"cp {tmp_path}/note files:/tmp/note")).status == 0
    assert (await docker(f"cp files:/tmp/note {tmp_path}/back")).status == 0
    assert (tmp_path / "back").read_text() == "from here"
    assert "Could not find the file /nosuch" in (await docker("cp files:/nosuch -")).err
    await docker("rm files")


@pytest.mark.needs("buildah")
async def test_build(docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "note").write_text("from here")
    (tmp_path / "Dockerfile").write_text("FROM box\nARG WHO\nCOPY note /\nRUN echo $WHO >> /note\nCMD cat /note\n")
    # On its own network buildah would leave tables on the machine, by which every connection is tracked from then on.
    built = await docker(f"build --network host -t made:1 --build-arg WHO=us --label a=b {tmp_path}")
    assert "Successfully tagged made:1" in built.out, (built.out, built.err)
    assert (await docker("run --rm made:1")).out == "from hereus\n"
    assert (await docker("image inspect -f '{{json .Config.Labels}}' made:1")).out == '{"a":"b"}\n'
    quiet = await docker(f"build --network host -q {tmp_path}")
    image_id = quiet.out.strip()
    assert image_id.startswith("sha256:"), quiet
    assert (await docker(f"image inspect -f '{{{{.Id}}}}' {image_id}")).out.strip() == image_id
    by_buildkit, served = (
        Path(docker.host.removeprefix("unix://")),
        SessionFiles({"context": tmp_path, "dockerfile": tmp_path}),
    )
    async with attach_session(by_buildkit, served), grpc_channel(by_buildkit) as channel:
        result, *_ = await build(channel, {"build-arg:WHO": "them", "force-network-mode": "host"}, "made:2")
    assert (await docker("run --rm made:2")).out == "from herethem\n"
    assert (await docker("image inspect -f '{{.Id}}' made:2")).out.strip() == result["containerimage.digest"]
    (tmp_path / "Dockerfile").write_text("FROM box\nRUN false\n")
    failed = await docker(f"build --network host {tmp_path}")
    assert (failed.status, "exit status 1" in failed.err) == (1, True), failed
    assert (await docker("system prune -f")).status == 0


async def test_project_socket_sees_only_its_own_objects(docker: Docker) -> None:
    project = Docker(docker.node)
    project.host = docker.host.replace("docker.sock", "ci.sock")
    folder = Path(project.host.removeprefix("unix://")).with_name("ci")
    (folder / "job").mkdir(parents=True)
    await docker("run -d --name others -v theirs:/x --network bridge box sleep 1000")
    await docker("network create theirs")
    assert (await project("network create lan")).status == 0
    ran = await project(f"run -d --name own --network lan -v {folder}/job:/job -v mine:/y box sleep 1000")
    assert ran.status == 0, ran.err
    assert (await project("exec own touch /job/made")).status == 0
    assert (folder / "job" / "made").exists()
    assert (await project("ps --format '{{.Names}}'")).out == "own\n"
    assert (await project("volume ls -q")).out == "mine\n"
    assert "theirs" not in (await project("network ls")).out
    for line, words in {
        "exec others true": "No such container",
        "kill others": "No such container",
        "run --rm --network theirs box true": "not found",
        "run --rm --network host box true": "not allowed on this socket",
        "run --rm --network container:others box true": "No such container",
        "run --rm --volumes-from others box true": "No such container",
        "run --rm -v theirs:/x box true": "belongs to another project",
        "run --rm -v /:/x box true": "cannot be mounted on this socket",
        "run --rm --privileged box true": "not allowed on this socket",
        "rmi box": "not allowed on this socket",
        "node ls": "not allowed on this socket",
    }.items():
        refused = await project(line)
        assert (refused.status != 0, words in refused.err) == (True, True), (line, refused)
    assert (await project("container prune -f")).status == 0
    assert (await project("rm -fv own")).status == 0
    assert (await project("volume prune -af")).status == 0
    assert (await project("network prune -f")).status == 0
    assert (await docker("ps --format '{{.Names}}'")).out == "others\n"
    volumes = (await docker("volume ls -q")).out.splitlines()
    assert ("theirs" in volumes, "mine" in volumes) == (True, False)
    await docker("rm -f others")
    assert (await docker("network rm theirs")).status == 0
    assert (await docker("volume rm theirs")).status == 0


async def test_swarm_with_service_and_stack(docker: Docker, tmp_path: Path) -> None:
    assert "not a swarm manager" in (await docker("service ls")).err
    begun = await docker("swarm init")
    assert "is now a manager" in begun.out, begun.err
    created = await docker("service create -d --no-resolve-image --name web --replicas 2 box sleep 1000")
    assert created.status == 0, created.err
    assert (await docker("service ls --format '{{.Name}} {{.Mode}}'")).out == "web replicated\n"
    assert (await docker("service update -d --no-resolve-image --env-add A=1 web")).status == 0
    assert (await docker("service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Env}}' web")).out == "[A=1]\n"
    assert (await docker("service scale -d web=1")).status == 0
    assert (
        await docker("service create -d --no-resolve-image --name once --restart-condition none box true")
    ).status == 0
    (tmp_path / "stack.yml").write_text("services:\n  a: {image: box, command: sleep 1000}\n")
    deployed = await docker(f"stack deploy --detach=false --resolve-image never -c {tmp_path}/stack.yml st")
    assert deployed.status == 0, deployed.err
    assert (await docker("stack services --format '{{.Name}}' st")).out == "st_a\n"
    task = (await docker.node.cli("stack", "ps", "-q", "--no-trunc", "st")).out.strip()
    for asked, told in {
        "{{.Status.ContainerStatus.ContainerID}} {{.Spec.ContainerSpec.Image}}": f"{task} box:latest",
        "{{.State.Status}} {{.DesiredState}}": "running running",
    }.items():
        assert (await docker.node.cli("inspect", "-f", asked, task)).out == f"{told}\n"
    # Scripts that clean up remove what has ended; its service remembers the task.
    ended = (await docker("ps -aq -f name=once -f status=exited")).out.strip()
    assert (await docker(f"rm {ended}")).out == f"{ended}\n"
    assert (await docker("ps -aq -f name=once")).out == ""
    assert (await docker("service ps --format '{{.Name}}' once")).out == "once.1\n"
    assert (await docker("service rm web st_a once")).status == 0
    assert (await docker("swarm leave --force")).status == 0


async def test_service_update_preserves_swarmpy_fields(docker: Docker) -> None:
    assert (await docker("swarm init")).status == 0
    container = ContainerSpec(
        image="box:latest",
        command=("sleep", "1000"),
        drain_timeout_s=2.0,
        isolation=Isolation(privileged=True, shm_bytes=1 << 20),
    )
    spec = ServiceSpec(name="own", task=TaskSpec(container=container))
    client = docker.node.client
    await client.services.create(spec)
    assert (await docker("service ls --format '{{.Name}}'")).out == "own\n"
    updated = await docker("service update -d --no-resolve-image --env-add A=1 own")
    assert updated.status == 0, updated.err
    kept = (await client.services.get("own")).service.spec.task.container
    assert kept == msgspec.structs.replace(container, env=("A=1",))
    assert (await docker("service ps --format '{{.Name}}' own")).status == 0
    assert (await docker("service rm own")).status == 0
    assert (await docker("swarm leave --force")).status == 0


async def test_events_arrive_in_order(docker: Docker) -> None:
    began = time.time()
    assert (await docker("run --rm --name seen -v /data box true")).status == 0
    since = f"events --since {began} --until {time.time()} --format '{{{{.Type}}}} {{{{.Action}}}}'"
    assert (await docker(f"{since} -f container=seen")).out.splitlines() == [
        "container create",
        "container attach",
        "container start",
        "container die",
        "container destroy",
    ]
    told = (await docker(since)).out.splitlines()
    told = told[told.index("container create") :]  # tasks of the swarm that was just left may still go
    assert told[1:3] == ["volume create", "container attach"]
    assert told[3:7] == ["network connect", "volume mount", "container start", "container die"]
    assert told[7:] == ["network disconnect", "volume unmount", "volume destroy", "container destroy"]


async def test_health_and_image_events(docker: Docker) -> None:
    began = time.time()

    async def told(kind: str) -> list[str]:
        told = await docker(f"events --since {began} --until {time.time()} --format '{{{{.Action}}}}' -f {kind}")
        return told.out.splitlines()

    assert (await docker("run -d --name well --health-cmd true --health-interval 100ms box sleep 1000")).status == 0
    async with asyncio.timeout(TIMEOUT_S):
        while "health_status: healthy" not in await told("container=well"):
            pass  # each look takes a process
    assert (await docker("inspect -f '{{.State.Health.Status}}' well")).out == "healthy\n"
    assert (await docker("tag box another:1")).status == 0
    assert (await docker("rmi another:1")).status == 0
    assert await told("type=image") == ["tag", "untag"]
    await docker("rm -f well")


async def test_secret_is_created_through_the_engine_api(docker: Docker) -> None:
    began = time.time()
    assert (await docker("swarm init")).status == 0
    assert (await docker("secret create token -", b"abc")).status == 0
    assert (await docker("config create page -", b"hello")).status == 0
    assert (await docker("config inspect --pretty page")).out.rstrip().endswith("hello")
    made = await docker("service create -d --no-resolve-image --name s --secret token --config page box sleep 1000")
    assert made.status == 0, made.err
    assert "is in use" in (await docker("secret rm token")).err
    assert (await docker("service rm s")).status == 0
    past = await docker(f"events --since {began} --until {time.time()} --format '{{{{.Type}}}} {{{{.Action}}}}'")
    expected = ["secret create", "config create", "service create", "service remove"]
    assert [line for line in past.out.splitlines() if line in expected] == expected
    assert (await docker("swarm leave --force")).status == 0
