from __future__ import annotations

from ipaddress import IPv4Network
from pathlib import Path

import pytest

from swarmpy.daemon.node_file import DockerSocket, ImageGc, NodeConfigFile, parse_node_file, read_node_file
from swarmpy.errors import Code, SwarmError

WHOLE = """
[containerd]
socket = "/c.sock"
[storage]
driver = "devmapper"
[storage.options]
pool_name = "pool"
async_remove = true
[registry]
mirrors = ["http://127.0.0.1:5000"]
[network]
publish-driver = "nftables"
publish-addresses = ["10.0.0.5", "::1"]
address-pools = ["10.99.0.0/16", "10.98.0.0/20"]
data-path-port = 7789
balancer-processes = 4
[metrics]
address = "0.0.0.0"
[access]
group = "admins"
[containers]
runtime = "crun"
runtimes.kata = "io.containerd.kata.v2"
allow-privileged = true
allow-devices = ["/dev/fuse", "/dev//dri/"]
[[docker.sockets]]
path = "/run/d.sock"
mode = "0666"
profile = "read"
[[docker.sockets]]
path = "/run/e.sock"
group = "admins"
"""


def test_all_settings_are_parsed(tmp_path: Path) -> None:
    assert read_node_file(tmp_path) == NodeConfigFile()
    assert read_node_file(tmp_path / "nowhere") == NodeConfigFile()
    (tmp_path / "node.toml").write_text(WHOLE)
    found = read_node_file(tmp_path)
    assert (found.containerd_socket, found.storage_driver) == ("/c.sock", "devmapper")
    assert found.storage_options == {"pool_name": "pool", "async_remove": True}
    assert found.registry == {"mirrors": ["http://127.0.0.1:5000"]}
    assert found.publish_driver == "nftables"
    assert found.publish_addresses == ("10.0.0.5", "::1")
    assert found.address_pools == (IPv4Network("10.99.0.0/16"), IPv4Network("10.98.0.0/20"))
    assert (found.data_path_port, found.balancer_processes) == (7789, 4)
    assert (found.allow_privileged, found.allow_devices) == (True, ("/dev/fuse", "/dev/dri"))
    assert (found.runtime, found.runtimes) == ("crun", {"kata": "io.containerd.kata.v2"})
    assert (found.group, found.metrics_address) == ("admins", "0.0.0.0")
    assert found.docker_sockets == (
        DockerSocket("/run/d.sock", 0o666, "", "read"),
        DockerSocket("/run/e.sock", 0o660, "admins", "full"),
    )


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[", "is not valid TOML"),
        ('[metrics]\naddress = "0.0.0.0:9323"', "must be an IP address without a port"),
        ("[network]\nbalancer-processes = 0", "balancer-processes must be a number from 1 to 64, not 0"),
        ("[dockre]", r"\[dockre\] is not one of the sections containerd, storage"),
        ("storage = 3", r"\[storage\] is not one"),
        ("[containerd]\nsokcet = ''", r"\[containerd\] has an unknown key 'sokcet'; the valid keys are socket"),
        ("[containerd]\nsocket = 3", "socket must be a string"),
        ("[storage]\ndriver = 'aufs'", "'aufs' is not one of overlayfs"),
        ("[storage]\noptions = 3\ndriver = 'zfs'", "values must be strings"),
        ("[storage]\ndriver = 'zfs'\noptions.x = []", "values must be strings"),
        ("[storage.options]\nx = ''", "set driver in"),
        (
            "[network]\npool = ''",
            r"\[network\] has an unknown key 'pool'; the valid keys are publish-driver, publish-addresses, address-",
        ),
        ("[network]\npublish-addresses = ['eth0']", "publish-addresses must be a list of IP addresses"),
        ("[resources]\ngpu = 'two'", r"\[resources\] gpu must be a non-negative integer"),
        ("[resources]\ngpu = ['a,b']", r"\[resources\] gpu must be a non-negative integer or a list of names"),
        ("[network]\naddress-pools = '10.99.0.0/16'", "must be a list of IPv4 networks"),
        ("[network]\naddress-pools = ['10.99.0.1/16']", "must be a list of IPv4 networks"),
        ("[network]\ndata-path-port = 443", "must be a port from 1024 to 19999, not 443"),
        ("[network]\ndata-path-port = '7789'", "must be a port from 1024 to 19999, not '7789'"),
        ("[network]\nmesh-endpoint = '203.0.113.7:4788'", "must be an IP address without a port"),
        ("[network]\nmesh-endpoint = '0.0.0.0'", "cannot be reached from other machines"),
        ("[containers]\nprivileged = true", "key 'privileged'; the valid keys are allow-privileged, allow-devices"),
        ("[containers]\nruntimes = 'nvidia'", r"\[containers.runtimes\] must map names to programs"),
        ("[containers]\nallow-privileged = 'yes'", "must be true or false"),
        ("[containers]\nallow-devices = '/dev/fuse'", "must be a list of paths"),
        ("[containers]\nallow-devices = ['fuse']", "an absolute path such as /dev/fuse, not 'fuse'"),
        ("[reboot]\nmanaged = 'no'", "managed must be true or false"),
        ("[reboot]\nrequired-file = 'flag'", "required-file must be an absolute path"),
        ("[docker]\nsocket = ''", "unknown key 'socket'; the valid keys are sockets, cluster-reads"),
        ("[docker]\nsockets = '/d.sock'", "each socket must start with its own"),
        ("[[docker.sockets]]\npath = 'd.sock'", "must be absolute"),
        ("[[docker.sockets]]\npath = '/d.sock'\nmode = '999'", "must be a string such as"),
        ("[[docker.sockets]]\npath = '/d.sock'\nprofile = 'all'", "'all' is not one of full"),
        ("[[docker.sockets]]\npath = '/d.sock'\nprofile = 'project'", 'requires label = "KEY=VALUE"'),
        ("[[docker.sockets]]\npath = '/d.sock'\nlabel = 'a=b'", 'require profile = "project"'),
        (
            "[[docker.sockets]]\npath = '/d.sock'\nprofile = 'project'\nlabel = 'a=b'\nfolder = '/srv/../'",
            "folder must be an absolute path",
        ),
        ("[docker]\ncluster-reads = 'yes'", "cluster-reads must be true or false"),
        ("[network]\npublish-driver = 'ipvs'", "'ipvs' is not one of auto, balancer, nftables"),
    ],
)
def test_invalid_settings_are_rejected(text: str, words: str) -> None:
    with pytest.raises(SwarmError, match=words) as caught:
        parse_node_file(text)
    assert caught.value.code is Code.INVALID_ARGUMENT


def test_errors_name_the_file(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_bytes(b"\xff")
    with pytest.raises(SwarmError, match=r"cannot read .*node\.toml"):
        read_node_file(tmp_path)
    (tmp_path / "node.toml").write_text("[dockre]")
    with pytest.raises(SwarmError, match=r"node\.toml: \[dockre\]"):
        read_node_file(tmp_path)


def test_generic_resources_are_parsed() -> None:
    found = parse_node_file("[resources]\ngpu = 2\nfpga = ['a', 'b']\n").resources
    assert found == {"gpu": 2, "fpga": ("a", "b")}


def test_image_gc_is_on_by_default_and_configurable() -> None:
    assert parse_node_file("").image_gc == ImageGc(True, 85, 80)
    assert parse_node_file("[images]\ngc = false").image_gc == ImageGc(False, 85, 80)
    assert parse_node_file("[images]\ngc-high-percent = 50").image_gc == ImageGc(True, 50, 45)
    assert parse_node_file("[images]\ngc-low-percent = 0").image_gc == ImageGc(True, 85, 0)


@pytest.mark.parametrize(
    "line", ["gc = 1", "gc-high-percent = 101", "gc-high-percent = '85%'", "gc-low-percent = 90", "high = 1"]
)
def test_bad_image_gc_settings_are_refused(line: str) -> None:
    with pytest.raises(SwarmError, match=rf"\[images\].*{line.split()[0]}"):
        parse_node_file(f"[images]\n{line}")


@pytest.mark.parametrize(
    ("line", "expected"), [("", None), ("reserve = '32m'", 32 << 20), ("reserve = '0'", 0), ("reserve = 0", 0)]
)
def test_the_memory_reserve(line: str, expected: int | None) -> None:
    assert parse_node_file(f"[memory]\n{line}").reserve_bytes == expected


@pytest.mark.parametrize(
    "value", ["''", "'10%'", "'-1g'", "'31m'", "'999999g'", "256", "0.1", "false", "nan", "['1g']"]
)
def test_a_bad_memory_reserve_is_refused(value: str) -> None:
    with pytest.raises(SwarmError, match=r"\[memory\] reserve.*such as"):
        parse_node_file(f"[memory]\nreserve = {value}")


@pytest.mark.parametrize("text", ["memory = '256m'", "[memory]\nreserved = '256m'"])
def test_a_misplaced_memory_reserve_is_refused(text: str) -> None:
    with pytest.raises(SwarmError, match="memory"):
        parse_node_file(text)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_file_may_have_a_byte_order_mark(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "node.toml").write_text(WHOLE, encoding)
    assert read_node_file(tmp_path) == parse_node_file(WHOLE)
