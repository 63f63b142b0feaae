"""Recovering a swarm from a laptop that has none of Linux's own interfaces, as a Mac."""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack

import pytest

from scripts.cluster import Namespaces
from swarmpy.security.recovery_key import new_recovery_key
from tests.e2e.test_provision import Site
from tests.support.restic_repositories import create_repositories
from tests.test_portability import linux_only_names

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("netns", "sshd", "restic", "ufw")]

# `select` comes before `socket`, whose import chooses a selector.
MODULES = ("os", "select", "socket", "signal", "fcntl", "resource", "termios", "time", "errno", "mmap")


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack, Namespaces())
        for server in site.servers:
            (server.programs / "restic").symlink_to(os.path.realpath(shutil.which("restic")))
        names = {module: sorted(linux_only_names(module)) for module in MODULES}
        (tmp_path / "sitecustomize.py").write_text(
            f"for module, names in {names!r}.items():\n"
            "    for name in names: vars(__import__(module)).pop(name, None)\n"
            "import os; os.process_cpu_count = os.cpu_count\n"  # as Python 3.13 defines it there
        )
        site.laptop.environ["PYTHONPATH"] += f":{tmp_path}"
        site.wrap = (
            "unshare",
            "--mount",
            "sh",
            "-c",
            'mount -t tmpfs - /proc && mount -t tmpfs - /sys && exec "$@"',
            "sh",
        )
        yield site


def test_a_swarm_outlives_its_quorum_and_then_all_its_servers(site, tmp_path):
    first, second, third = site.servers
    target, key_file, key = tmp_path / "nfs", tmp_path / "key", new_recovery_key(os.urandom)
    key_file.write_text(key)
    create_repositories(target, key)
    site.cli("swarm", "init", "--host", first.login, "--mesh=false", "--firewall")
    site.cli("node", "add", "--manager", second.login)
    site.cli("service", "create", "--quiet", "--process", "--name", "web", "sleep", "999")
    site.cli("node", "update", "--label-add", "disk=very fast", second.name)

    first.power_off()
    assert "name the surviving manager with --host" in site.cli("swarm", "init", "--force-new-cluster", status=1)
    assert "its only manager" in site.cli("swarm", "init", "--force-new-cluster", "--host", second.address)
    assert site.cli("node", "rm", "--force", first.name).count("Warning: using") == 0
    assert f"ssh://{second.login}\n" in site.cli("context", "ls")

    site.cli("backup", "target", "add", "--recovery-key-file", key_file, "main", target)
    site.cli("backup", "run")
    assert "is a manager already" in site.cli(
        "swarm", "restore", "--host", second.login, "--recovery-key-file", key_file, target, status=1
    )
    second.power_off()

    restore = ("swarm", "restore", "--host", third.login, "--recovery-key-file", key_file, target)
    key_file.write_text(new_recovery_key(os.urandom))
    assert "another recovery key" in site.cli(*restore, status=1)
    key_file.write_text(key)
    third.run("/usr/sbin/iptables -A INPUT -i lo -j ACCEPT; /usr/sbin/iptables -A INPUT -p tcp --dport 22 -j ACCEPT")
    third.run("/usr/sbin/iptables -P INPUT DROP")
    assert "was installed, but has no swarm yet" in site.cli(*restore, status=1)
    third.run("/usr/sbin/iptables -P INPUT ACCEPT")
    drill = site.cli("--context", "drill", *restore, "--read-only")
    assert "Then run `swarmpy --context drill volume restore --lost`" in drill
    assert site.cli("context", "show").strip() == first.address
    site.cli("--context", "drill", "swarm", "leave", "--force")
    output = site.cli(*restore)
    assert f"{third.name}: ufw is active" in output
    assert output.count(f"{third.login}: checking") == 1
    assert "is writable again" in output
    assert f"node update '--label-add=disk=very fast' NEW_NODE    # was {second.name}" in output
    assert f"{third.name} {third.address} Ready Leader" in site.nodes()
    site.cli("service", "scale", "web=2")
