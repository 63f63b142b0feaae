"""Installing nodes over SSH: `swarm init --host`, `node add` and `node uninstall`."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from subprocess import DEVNULL, PIPE

import pytest

import swarmpy
from scripts.cluster import Namespaces, blocking_until, internet
from scripts.cluster.command_line import reject_stack_traces
from swarmpy.daemon.needrestart import EXCEPTION_FILE
from tests.support.servers import Server, make_archive
from tests.support.sshd import Laptop, write_script
from tests.support.terminal import TerminalSession

pytestmark = [pytest.mark.e2e, pytest.mark.needs("netns", "sshd")]

LAPTOP = 9
INIT = ("swarm", "init", "--mesh=false", "--host")
"""The command for the tests that must also run without WireGuard."""


class Site:
    """Three servers, and a user whose working directory has the release archive."""

    def __init__(self, directory, stack, network):
        self.network = stack.enter_context(closing(network))
        self.laptop = Laptop(directory / "laptop")
        self.archive = make_archive(self.laptop.directory)
        self.wrap = ()
        self.servers = []
        for number in (1, 2, 3):
            self.servers.append(Server(directory / str(number), self.network, number, self.laptop))
            stack.callback(self.servers[-1].power_off)

    def start_cli(self, *arguments):
        enter = (*self.network.locate(LAPTOP).nsenter, *self.wrap)
        command = [*enter, sys.executable, "-m", "swarmpy", *map(str, arguments)]
        laptop = self.laptop
        return subprocess.Popen(
            command, cwd=laptop.directory, env=laptop.environ, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, text=True
        )

    def cli(self, *arguments, status=0):
        process = self.start_cli(*arguments)
        out, err = process.communicate()
        reject_stack_traces(err)
        assert process.returncode == status, err
        return out + err

    def on_terminal(self, arguments, answer, prompt=r"\[y/N\]"):
        enter, answers = self.network.locate(LAPTOP).nsenter, {prompt: f"{answer}\n"}
        terminal = TerminalSession(self.laptop.directory, self.laptop.environ, enter, answers)
        return terminal.run(f"{sys.executable} -m swarmpy {arguments}")

    def nodes(self):
        return self.cli("node", "ls", "--format", "{{.Hostname}} {{.Addr}} {{.Status}} {{.ManagerStatus}}").splitlines()


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack, Namespaces())


def is_blank(server):
    return not any(server.path(name).exists() for name in ("/opt/swarmpy", "/etc/systemd/system/swarmpyd.service"))


def test_host_with_an_old_release_is_refused(site):
    server = site.servers[0]
    server.run("printf '#!/bin/sh\\necho swarmpyd 0.7.0' >/usr/local/bin/swarmpyd; chmod +x /usr/local/bin/swarmpyd")
    assert "it has release 0.7.0, which is too old" in site.cli("swarm", "init", "--host", server.login, status=1)
    assert is_blank(server)


def test_servers_become_a_swarm_and_leave_it_again(site):
    first, second, third = site.servers
    assert "2377-2378/tcp" in site.cli(*INIT, first.login)
    assert first.logins() == 2  # `ufw limit` blocks the sixth in 30 s
    assert "already a manager" in site.cli(*INIT, first.login)

    # An installation that fails halfway is continued, and does not hold up the other hosts.
    write_script(third.programs / "sync", "echo 'sync: Input/output error' >&2; exit 1")
    output = site.cli("node", "add", "--manager", second.login, third.login, status=1)
    assert f"Error: {third.login}: sync: Input/output error\nAdded 1 of 2 hosts" in output
    assert is_blank(third)
    (third.programs / "sync").unlink()
    assert f"{third.login}: joined as a worker" in site.cli("node", "add", third.login)
    assert second.logins() == 2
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
    pinned = ("--name", "pinned", "--constraint", "node.hostname==server3")
    site.cli("service", "create", "--quiet", "--process", *pinned, "sleep", "999")
    third.run(f"mkdir -p {EXCEPTION_FILE.parent} && touch {EXCEPTION_FILE}")  # as swarmpyd does under a real systemd
    declined = site.on_terminal(f"node uninstall {third.login}", answer="n")
    assert (declined.status, len(site.nodes())) == (1, 3)
    assert "pinned will not run" in declined.output
    assert "pinned will not run" in site.cli("node", "uninstall", third.login)  # a script is not asked
    assert (len(site.nodes()), is_blank(third), third.path(str(EXCEPTION_FILE)).exists()) == (2, True, False)
    assert "3/3" in site.cli("service", "ls")
    site.cli("node", "uninstall", "--volumes", third.login, status=1)  # not confirmed
    assert third.path("/var/lib/swarmpy/volumes/db/data").read_text() == "rows\n"

    # The files of a mounted volume belong to something else.
    third.run("mkdir /run/share && touch /run/share/file && mount --bind /run/share /var/lib/swarmpy/volumes/db")
    site.cli("node", "uninstall", "--volumes", "--yes", third.login)
    assert (third.path("/var/lib/swarmpy").exists(), third.path("/run/share/file").exists()) == (False, True)


def test_all_problems_are_reported_before_anything_is_changed(site):
    first, second, third = site.servers
    site.cli(*INIT, first.login)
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
    site.cli("--context", "other", *INIT, third.login)
    assert "a node of another swarm" in site.cli("--context", first.address, "node", "add", third.login, status=1)
    assert "is for other hosts" in site.cli("--context", "other", "swarm", "init", "--host", first.login, status=1)
    known_hosts = site.laptop.known_hosts
    known_hosts.write_text(known_hosts.read_text().replace(second.address, "x").replace(first.address, second.address))
    assert "host key has changed" in site.cli("node", "add", second.login, status=1)


def test_servers_stay_unchanged_if_their_archive_cannot_be_assembled(site):
    first, second, third = site.servers
    site.cli(*INIT, first.login)
    for server, architecture in ((second, "aarch64"), (third, "armv7l")):
        write_script(server.programs / "uname", f'[ "$1" = -m ] && echo {architecture} || exec /bin/uname "$@"')
    site.archive.unlink()
    site.laptop.environ["CONDA_CHANNEL_ALIAS"] = f"http://{first.address}:81"
    output = site.cli("node", "add", second.login, third.login, status=1)
    assert f"{second.login}: cannot download python-" in output
    assert f"{third.login}: there is no archive for the architecture armv7l" in output

    # The CLI imports this package, since it is in its working directory.
    (older := site.laptop.directory / "swarmpy").mkdir()
    (older / "__init__.py").write_text(f"__version__, __path__ = '0.0.1', {swarmpy.__path__!r}")
    assert "upgrade the CLI" in site.cli("node", "add", second.login, status=1)
    assert (is_blank(second), is_blank(third)) == (True, True)

    (third.programs / "uname").unlink()
    newer = make_archive(site.laptop.directory, "99.0.0")
    assert "Warning: it gets 99.0.0, and the managers" in site.cli("node", "add", "--archive", newer, third.login)


def test_logins_and_addresses_that_would_fail_after_installing_are_refused(site):
    first, second, third = site.servers

    def refusal(server, *options):
        return site.cli("swarm", "init", "--host", server.login, *options, status=1)

    foreign = site.network.address(7)
    second.path("/run/.bashrc").write_text("printf node_id=hello; PATH=/usr/bin:/bin")
    output = refusal(second, "--advertise-addr", foreign)
    assert 'startup files print "node_id=hello"' in output
    assert "/usr/local/bin is not in the PATH" in output
    assert f"--advertise-addr {foreign} is not one of its addresses" in output

    keys = third.path("/etc/authorized_keys")
    keys.write_text(f'command="echo Please login as the user ubuntu.; echo; exit 142" {keys.read_text()}')
    assert "does not run commands (Please login as the user ubuntu.): log in as" in refusal(third)

    subprocess.run(["ssh-keygen", "-qp", "-P", "", "-N", "passphrase", "-f", site.laptop.directory / "key"], check=True)
    assert "`ssh-add`" in refusal(first)
    assert all(map(is_blank, site.servers))


@pytest.mark.needs("sudo")
def test_sudos_password_is_asked_for_once_and_only_on_a_terminal(site):
    server, password = site.servers[0], " it's $(a) \\n password"
    server.give_guest_sudo(password)
    init = f"swarm init --mesh=false --host guest@{server.address}"
    assert "scripts need NOPASSWD" in site.cli(*init.split(), status=1)
    wrong = site.on_terminal(init, "wrong", prompt="password for sudo: ")
    assert (wrong.status, "1 incorrect password attempt" in wrong.output, is_blank(server)) == (1, True, True)
    done = site.on_terminal(init, password, prompt="password for sudo: ")
    assert (done.status, password in done.output) == (0, False), done.output
    assert site.nodes() == [f"server1 {server.address} Ready Leader"]  # without sudo


def test_new_packages_end_up_disabled_despite_a_broken_source_a_failure_and_an_interrupt(site):
    server = site.servers[0]
    init, enabled = (*INIT, server.login), server.path("/run/enabled-haproxy")

    def set_apt(install):
        update = "echo 'E: The repository has no Release file.' >&2; exit 100"
        write_script(server.programs / "apt-get", f'case "$*" in *update) {update} ;; *haproxy*) {install} ;; esac')

    server.hide("haproxy")
    write_script(server.programs / "apt-cache", '[ "$2" != haproxy ] || echo "  Candidate: 2.4.24-0ubuntu0.22.04.1"')
    output = site.cli(*init, "--route-http-port", "22", status=1)
    assert ("apt would install haproxy 2.4.24" in output, is_blank(server)) == (True, True)
    assert "Warning: sshd holds port 22/tcp" in output

    write_script(server.programs / "apt-cache", "true")
    set_apt("echo 'E: Unable to locate package haproxy' >&2; exit 100")
    output = site.cli(*init, status=1)
    assert ("no Release file" in output, "Unable to locate" in output, is_blank(server)) == (True, True, True)

    unpack = f"cp /bin/false {server.programs}/haproxy; touch /run/enabled-haproxy"
    set_apt(f"{unpack}; exit 100")
    assert "dpkg --configure -a" in site.cli(*init, status=1)

    enabled.unlink(missing_ok=True)
    set_apt(f"{unpack}; until [ -e /run/continue ]; do sleep 0.05; done; echo Setting up haproxy")
    with site.start_cli(*init) as process:
        blocking_until(lambda: enabled.exists() or process.poll() is not None, what="apt-get runs")
        process.send_signal(signal.SIGINT)
        process.communicate()
    assert enabled.exists()
    server.path("/run/continue").touch()
    blocking_until(lambda: not enabled.exists(), what="the installation continues by itself")
    assert "is now a manager" in site.cli(*init)


def test_a_shared_hostname_is_warned_about_and_a_locked_manager_adds_nothing(site):
    first, second, third = site.servers
    site.cli(*INIT, first.login, "--autolock")
    write_script(second.programs / "uname", f'[ "$1" = -n ] && echo {first.name} || exec /bin/uname "$@"')
    assert f"Warning: another node has its hostname, {first.name}" in site.cli("node", "add", second.login)

    restart = "swarmpy system shutdown && flock /var/lib/swarmpy/lock true && systemctl enable --quiet --now swarmpyd"
    command = [*site.network.locate(LAPTOP).nsenter, "ssh", first.login, restart]
    subprocess.run(command, env=site.laptop.environ, stdin=DEVNULL, check=True)
    assert "swarm unlock" in site.cli("node", "add", third.login, status=1)
    assert site.cli("swarm", "init", "--host", first.login, status=1).endswith(
        f"problems:\n  {first.login}: it is a locked manager: run `swarmpy swarm unlock` there\n"
    )
    assert is_blank(third)


def test_the_printed_script_adds_one_node(site):
    first, second, _ = site.servers
    site.cli(*INIT, first.login)
    url = "https://files.example/it's $(here).tar.gz"
    script = site.cli("node", "add", "--print-script", "--archive-url", url).rpartition("The script contains")[0]
    second.path("/run/user-data").write_text(script)
    # The stand-in for curl records its URL, and copies the archive to the file that follows --output.
    write_script(second.programs / "curl", f'shift 7; echo "$2" >/run/url; cp {site.archive} "$1"')
    command = [*site.network.locate(LAPTOP).nsenter, "ssh", second.login, "sh /run/user-data && sh /run/user-data"]
    subprocess.run(command, env=site.laptop.environ, stdin=DEVNULL, check=True)
    assert second.path("/run/url").read_text() == f"{url}\n"
    assert [line.split()[:2] for line in site.nodes()] == [[one.name, one.address] for one in (first, second)]


@pytest.mark.needs("mesh")
def test_servers_behind_nat_at_different_sites_become_a_mesh(tmp_path):
    """The first two servers have the same private address, and their public ones are on no interface."""
    places = {
        1: internet.Site(1, internet.Nat.ONE_TO_ONE),
        2: internet.Site(2, internet.Nat.ONE_TO_ONE),
        3: internet.Public(ipv4=False, ipv6=True),
    }
    with ExitStack() as stack:
        site = Site(tmp_path, stack, internet.Internet(places))
        first, second, ipv6_only = site.servers
        output = site.cli("swarm", "init", "--host", first.login)  # the default keeps a cloud's private network
        assert ("4788/udp" in output, "advertising" in output) == (True, False)
        assert first.address not in site.cli("swarm", "join-token", "worker")
        site.cli("swarm", "leave", "--force")

        output = site.cli("swarm", "init", "--host", first.login, "--mesh")
        assert f"behind NAT; advertising {first.address}" in output
        assert ("4788/udp" in output, "20000" in output) == (True, False)

        second.run("ip address add 10.253.0.9/24 dev eth0")
        output = site.cli("node", "add", second.login, ipv6_only.login, status=1)
        assert f"{second.login}: its network 10.253.0.0/24 overlaps the swarm's mesh range" in output
        assert f"{ipv6_only.login}: it has no IPv4 route to the manager" in output
        second.run("ip address delete 10.253.0.9/24 dev eth0")

        second.hide("wg")
        write_script(second.programs / "apt-get", 'case "$*" in *wireguard-tools*) umount /usr/bin/wg ;; esac')
        output = site.cli("node", "add", second.login)
        assert (f"{second.login}: joined as a worker" in output, "Warning" in output) == (True, False)
        assert site.cli("node", "ping", "--format", "{{.MTU}} {{.Status}}") == "1420 ok\n" * 2
