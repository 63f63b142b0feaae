"""Installing nodes over SSH: `swarm init --host`, `node add` and `node uninstall`."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from scripts.cluster import Namespaces
from tests.support.servers import Server, make_archive
from tests.support.sshd import Laptop, write_script

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns", "sshd")]

LAPTOP = 9


class Site:
    """Three servers, and a user whose working directory has the release archive."""

    def __init__(self, directory, stack):
        self.network = stack.enter_context(closing(Namespaces()))
        self.laptop = Laptop(directory / "laptop")
        self.archive = make_archive(self.laptop.directory)
        self.servers = []
        for number in (1, 2, 3):
            self.servers.append(Server(directory / str(number), self.network, number, self.laptop))
            stack.callback(self.servers[-1].power_off)

    def cli(self, *arguments, status=0):
        command = [*self.network.locate(LAPTOP).nsenter, sys.executable, "-m", "swarmpy", *map(str, arguments)]
        done = subprocess.run(
            command,
            cwd=self.laptop.directory,
            env=self.laptop.environ,
            input="",
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def nodes(self):
        return self.cli("node", "ls", "--format", "{{.Hostname}} {{.Addr}} {{.Status}} {{.ManagerStatus}}").splitlines()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def is_blank(server):
    return not any(server.path(name).exists() for name in ("/opt/swarmpy", "/etc/systemd/system/swarmpyd.service"))


def test_servers_become_a_swarm_and_leave_it_again(site):
    first, second, third = site.servers
    assert "2377-2378/tcp" in site.cli("swarm", "init", "--host", first.login)
    assert "already a manager" in site.cli("swarm", "init", "--host", first.login)

    # An installation that fails halfway is continued, and does not hold up the other hosts.
    write_script(third.programs / "sync", "echo 'sync: Input/output error' >&2; exit 1")
    output = site.cli("node", "add", "--manager", second.login, third.login, status=1)
    assert f"Error: {third.login}: sync: Input/output error\nAdded 1 of 2 hosts" in output
    assert is_blank(third)
    (third.programs / "sync").unlink()
    assert f"{third.login}: joined as a worker" in site.cli("node", "add", third.login)
    assert site.nodes() == [
        f"server1 {first.address} Ready Leader",
        f"server2 {second.address} Ready Reachable",
        f"server3 {third.address} Ready ",
    ]
    assert f"ssh://{first.login},{second.login}" in site.cli("context", "ls")
    again = site.cli("node", "add", third.login)
    assert "already a worker" in again
    assert "uploading" not in again

    site.cli("service", "create", "--quiet", "--process", "--name", "web", "--replicas", "3", "sleep", "999")
    third.run("mkdir -p /var/lib/swarmpy/volumes/db && echo rows >/var/lib/swarmpy/volumes/db/data")
    assert "node demote" in site.cli("node", "uninstall", second.login, status=1)
    site.cli("node", "uninstall", third.login)
    assert (len(site.nodes()), is_blank(third)) == (2, True)
    assert "3/3" in site.cli("service", "ls")
    site.cli("node", "uninstall", "--volumes", third.login, status=1)  # not confirmed
    assert third.path("/var/lib/swarmpy/volumes/db/data").read_text() == "rows\n"

    # The files of a mounted volume belong to something else.
    third.run("mkdir /run/share && touch /run/share/file && mount --bind /run/share /var/lib/swarmpy/volumes/db")
    site.cli("node", "uninstall", "--volumes", "--force", third.login)
    assert (third.path("/var/lib/swarmpy").exists(), third.path("/run/share/file").exists()) == (False, True)


def test_all_problems_are_reported_before_anything_is_changed(site):
    first, second, third = site.servers
    site.cli("swarm", "init", "--host", first.login)
    write_script(second.programs / "date", "echo 1000000000")
    second.run("mkdir /opt/swarmpy && mount -t tmpfs -o size=4k full /opt/swarmpy")
    site.network.cut(1, 3)
    older = make_archive(site.laptop.directory, "0.3.0")
    logins = (second.login, third.login, f"guest@{third.address}")
    output = site.cli("node", "add", "--manager", "--archive", older, *logins, status=1)
    for problem in (
        f"{second.login}: its clock is",
        f"{second.login}: /opt has 4KiB free",
        f"{second.login}: {older} is older than the swarm's managers",
        f"{third.login}: it cannot connect to the manager at {first.address}:2378",
        f"{third.login}: the managers cannot reach {third.address}",
        f"guest@{third.address}: cannot become root",
    ):
        assert problem in output
    assert (is_blank(third), len(site.nodes())) == (True, 1)

    site.network.restore_all()
    site.cli("--context", "other", "swarm", "init", "--host", third.login)
    assert "a node of another swarm" in site.cli("--context", first.address, "node", "add", third.login, status=1)
    assert "is for other hosts" in site.cli("--context", "other", "swarm", "init", "--host", first.login, status=1)
    known_hosts = site.laptop.known_hosts
    known_hosts.write_text(known_hosts.read_text().replace(second.address, "x").replace(first.address, second.address))
    assert "host key has changed" in site.cli("node", "add", second.login, status=1)


def test_the_printed_script_adds_one_node(site):
    first, second, _ = site.servers
    site.cli("swarm", "init", "--host", first.login)
    url = "https://files.example/it's $(here).tar.gz"
    script = site.cli("node", "add", "--print-script", "--archive-url", url).rpartition("The script contains")[0]
    second.path("/run/user-data").write_text(script)
    # The stand-in for curl records its URL, and copies the archive to the file that follows --output.
    write_script(second.programs / "curl", f'shift 7; echo "$2" >/run/url; cp {site.archive} "$1"')
    command = [*site.network.locate(LAPTOP).nsenter, "ssh", second.login, "sh /run/user-data && sh /run/user-data"]
    subprocess.run(command, env=site.laptop.environ, stdin=subprocess.DEVNULL, check=True)
    assert second.path("/run/url").read_text() == f"{url}\n"
    assert [line.split()[:2] for line in site.nodes()] == [[one.name, one.address] for one in (first, second)]
