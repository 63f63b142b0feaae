"""Container settings in stack files: mounts, volumes, hostnames, capabilities and sysctls."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.compose.files.tree import parse
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Mount
from swarmpy.model.states import MountType

SERVICES = """
services:
  web:
    image: nginx
    hostname: "box-{{.Task.Slot}}"
    init: true
    read_only: true
    tty: true
    cap_drop: [ALL]
    cap_add: [net_bind_service]
    dns: 1.1.1.1
    dns_search: [a.example, b.example]
    dns_opt: ["timeout:1"]
    extra_hosts: {other: 10.0.0.9, two: [10.0.0.1, 10.0.0.2]}
    sysctls: {net.core.somaxconn: 512}
    tmpfs: ["/run:size=1m"]
    volumes:
      - data:/data
      - shared:/shared:ro
      - /srv:/srv
      - ./here:/here
      - /anonymous
      - ~/.ssh:/root/.ssh:ro
      - old:/old
      - {type: bind, source: sub, target: /sub, read_only: true, bind: {propagation: rslave}}
      - {type: bind, source: ~/sub, target: /home, bind: {create_host_path: true}}
      - {type: volume, source: named, target: /named, volume: {nocopy: true}}
      - {type: tmpfs, target: /sticky, tmpfs: {mode: 0o1777}}
volumes:
  data: {driver: local, driver_opts: {type: nfs, o: "addr=10.0.0.9,rw", device: ":/export"}}
  shared: {external: true}
  old: {external: {name: ancient}}
  named: {name: own, labels: {keep: "1"}}
"""


@pytest.fixture(autouse=True)
def home(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")


def container(tmp_path: Path) -> ContainerSpec:
    path = tmp_path / "c.yaml"
    path.write_text(SERVICES)
    loaded = load([str(path)], {}, stdin=io.StringIO)
    [service] = convert(loaded.document, "shop", directory=loaded.directory, environ={}).services
    return service.spec.task.container


def test_everything_reaches_the_spec(tmp_path: Path) -> None:
    found = container(tmp_path)
    assert (found.hostname, found.init, found.read_only, found.tty) == ("box-{{.Task.Slot}}", True, True, True)
    assert (found.cap_drop, found.cap_add) == (("ALL",), ("CAP_NET_BIND_SERVICE",))
    assert (found.dns, found.dns_search, found.dns_options) == (
        ("1.1.1.1",),
        ("a.example", "b.example"),
        ("timeout:1",),
    )
    assert (found.hosts, found.sysctls) == (
        ("other:10.0.0.9", "two:10.0.0.1", "two:10.0.0.2"),
        {"net.core.somaxconn": "512"},
    )


def test_volumes_get_the_stack_prefix_unless_named(tmp_path: Path) -> None:
    by_target = {mount.target: mount for mount in container(tmp_path).mounts}
    volume, bind = MountType.VOLUME, MountType.BIND
    assert by_target == {
        "/data": Mount(
            volume,
            "shop_data",
            "/data",
            driver_options={"type": "nfs", "o": "addr=10.0.0.9,rw", "device": ":/export"},
            labels={STACK_LABEL: "shop"},
        ),
        "/shared": Mount(volume, "shared", "/shared", read_only=True),
        "/srv": Mount(bind, "/srv", "/srv"),
        "/here": Mount(bind, str(tmp_path.resolve() / "here"), "/here"),
        "/root/.ssh": Mount(bind, "/home/ann/.ssh", "/root/.ssh", read_only=True),
        "/home": Mount(bind, "/home/ann/sub", "/home"),
        "/old": Mount(volume, "ancient", "/old"),
        "/anonymous": Mount(volume, "", "/anonymous"),
        "/sub": Mount(bind, str(tmp_path.resolve() / "sub"), "/sub", read_only=True, options={"propagation": "rslave"}),
        "/named": Mount(volume, "own", "/named", options={"nocopy": "true"}, labels={STACK_LABEL: "shop", "keep": "1"}),
        "/run": Mount(MountType.TMPFS, "", "/run", options={"size": "1m"}),
        "/sticky": Mount(MountType.TMPFS, "", "/sticky", options={"mode": "1777"}),
    }


def mounted(body: str) -> tuple[Mount, ...]:
    volumes = "volumes: {nas: {driver: 'nas:2', driver_opts: {size: 1}}}"
    document = parse(f"services: {{a: {{image: x, {body}}}}}\n{volumes}", "c.yaml")
    (service,) = convert(document, "shop", directory=Path("/here"), environ={}).services
    return service.spec.task.container.mounts


def test_a_volume_with_a_placeholder_in_its_name_needs_no_declaration() -> None:
    (found,) = mounted("volumes: ['data-{{.Task.Slot}}:/data']")
    assert (found.source, found.labels) == ("shop_data-{{.Task.Slot}}", {STACK_LABEL: "shop"})


def test_volumes_can_use_other_drivers() -> None:
    (found,) = mounted("volumes: ['nas:/data']")
    assert (found.source, found.driver, found.driver_options) == ("shop_nas", "nas:2", {"size": "1"})


def test_bind_sources_keep_symlinks(tmp_path: Path) -> None:
    (tmp_path / "releases").mkdir()
    (tmp_path / "current").symlink_to("releases")
    volumes = "['./current:/a', {type: bind, source: ./x/../current, target: /b}]"
    document = parse(f"services: {{a: {{image: x, volumes: {volumes}}}}}", "c.yaml")
    (service,) = convert(document, "shop", directory=tmp_path, environ={}).services
    assert [mount.source for mount in service.spec.task.container.mounts] == [f"{tmp_path}/current"] * 2


def test_tmpfs_accepts_docker_options() -> None:
    (found,) = mounted("tmpfs: '/run:size=10%,mode=1750,exec,uid=1000,gid=1000,noatime'")
    assert found.options == {"size": "10%", "mode": "1750", "exec": "true", "uid": "1000", "gid": "1000"}
