"""Real ufw and nftables, on servers with their own network namespace and `/etc`."""

from __future__ import annotations

import shutil
import socket
import sys
from contextlib import ExitStack

import pytest

from scripts.cluster import Namespaces, blocking_until
from swarmpy.daemon.client import SupervisorClient
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.provision.firewall import commands, needed_rules
from swarmpy.provision.shell import script
from swarmpy.worker.firewall.host import FirewallHost
from swarmpy.worker.machine.namespace import open_in
from tests.e2e.test_provision import LAPTOP, Site, is_blank
from tests.support import echo_server
from tests.support.swarm import is_listening

pytestmark = [pytest.mark.e2e, pytest.mark.needs("sshd", "mesh", "ufw")]

DROPPING = """
table inet filter {
    chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
        tcp dport 22 accept; }
}
"""


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack, Namespaces())


def as_root(server, script):
    return server.run(f"PATH=$PATH:/usr/sbin; {script}")


def ufw_rules(server):
    return {line.removeprefix("ufw ") for line in as_root(server, "ufw show added").splitlines()[1:]}


def connect(site, server, port):
    return open_in(site.network.locate(LAPTOP).netns, lambda: socket.create_connection((server.address, port), 10))


def is_dropped(site, server, port):
    """Return whether a connection from the third server, which is not a node, gets no response."""
    try:
        open_in(site.network.locate(3).netns, lambda: socket.create_connection((server.address, port), 0.3)).close()
    except TimeoutError:
        return True
    return False


def restart_data_plane(server):
    pid_file = server.path("/var/lib/swarmpy/run/dataplane.pid")
    before = pid_file.read_text()
    with SupervisorClient(server.path("/var/lib/swarmpy/run/supervisor.sock")) as supervisor:
        supervisor.restart("dataplane")
    blocking_until(lambda: pid_file.exists() and pid_file.read_text() != before, what="a new data plane")


def start_web_servers(site, server, ports):
    """Install a program as /opt/httpd, and start it on each port. The pid files are /run/httpd-PORT."""
    server.run(f"cp {shutil.which('busybox')} /opt/httpd")
    for port in ports:
        start = f"/opt/httpd -f -p {port} -h /opt/none </dev/null >/dev/null 2>&1 & echo $! >/run/httpd-{port}"
        server.run(f"mkdir -p /opt/none; {start}", in_pid_namespace=True)
        blocking_until(lambda port=port: accepts(site, server, port), what="the program listens")


def accepts(site, server, port):
    return open_in(site.network.locate(LAPTOP).netns, lambda: is_listening(server.address, port))


def has_ufw_loaded(site, number):
    return open_in(site.network.locate(number).netns, FirewallHost(None, "").has_ufw_loaded)


@pytest.mark.needs("busybox")
def test_ufw_follows_the_swarm_and_spares_other_rules(site):
    first, second, _ = site.servers
    start_web_servers(site, first, (7000, 7002, 7003))
    output = site.cli("swarm", "init", "--host", first.login, "--firewall")
    assert "server1: ufw is active, and allows the swarm's ports. It also keeps open: 22/tcp (sshd), 7000/tcp" in output
    swarm_rules = {"allow 2377:2378/tcp comment 'swarmpy'", "allow 4788/udp comment 'swarmpy'"}
    ssh_rule = "allow 22/tcp comment 'kept open for sshd'"
    kept_rules = {f"allow {port}/tcp comment 'kept open for httpd (/opt/httpd)'" for port in (7000, 7002, 7003)}
    assert ufw_rules(first) == {ssh_rule, *kept_rules, *swarm_rules}
    first.run("kill $(cat /run/httpd-7000 /run/httpd-7002); rm /opt/httpd", in_pid_namespace=True)
    blocking_until(lambda: not accepts(site, first, 7000), what="the port is free")

    # The user's ufw is active, so a new manager must open its port before it has a session.
    laptop = site.network.address(LAPTOP)
    own_rules = {f"allow from {laptop} to any port {port} proto tcp" for port in (22, 7000)}
    as_root(second, "".join(f"ufw {rule}; " for rule in own_rules) + "ufw --force enable")
    assert "server2: ufw is active" in site.cli("node", "add", "--manager", second.login)
    assert ufw_rules(second) == own_rules | swarm_rules

    task = ("--constraint", "node.hostname==server2", sys.executable, echo_server.__file__)
    ports = ("-p", "7000:8000", "-p", "7001:5432")
    output = site.cli("service", "create", "--quiet", "--process", "--name", "echo", *ports, *task)
    assert "the database port 7001 of echo is closed to public clients" in output
    for server in (first, second):  # forwarded to another node, and to a process on the node itself
        blocking_until(lambda one=server: "dnat to" in as_root(one, "nft list ruleset"), what="the kernel has the port")
        with connect(site, server, 7000) as connection:
            connection.sendall(b"POST / HTTP/1.1\r\nContent-Length: 4\r\n\r\n")
            restart_data_plane(server)
            connection.sendall(b"kept")
            assert connection.makefile("rb").read().endswith(b"kept")
    assert "allow 7000/tcp comment 'swarmpy'" in ufw_rules(first)
    assert ufw_rules(second) == own_rules | swarm_rules
    assert is_dropped(site, second, 7000)  # the kernel forwards the port only for the source in the user's rule
    assert is_dropped(site, first, 7001)

    blocking_until(lambda: not is_dropped(site, first, 7000), what="the port is open to everyone")
    as_root(first, f"ufw deny from {site.network.address(3)} to any port 7000 proto tcp; ufw deny from 2001:db8::9")
    site.cli("node", "demote", "server2")
    blocking_until(lambda: "7000/tcp (v6)" in as_root(first, "ufw status").rpartition("DENY")[2], what="the rule moved")
    blocking_until(lambda: is_dropped(site, first, 7000), what="the address is blocked")
    connect(site, first, 7000).close()
    blocking_until(lambda: len(ufw_rules(second)) == 3, what="the manager's ports are closed")
    site.cli("node", "uninstall", second.login)
    assert (ufw_rules(second), "Status: active" in as_root(second, "ufw status")) == (own_rules, True)

    site.cli("swarm", "leave", "--force")
    assert {rule.split()[1] for rule in ufw_rules(first) if "allow" in rule} == {"22/tcp", "7003/tcp"}
    as_root(second, "iptables -F INPUT")
    assert (has_ufw_loaded(site, 1), has_ufw_loaded(site, 2)) == (True, False)


def test_other_firewalls_are_refused_and_get_commands_that_open_them(site):
    nftables, iptables, _ = site.servers
    as_root(nftables, f"echo '{DROPPING}' | nft -f -")
    as_root(iptables, "iptables -A INPUT -j DROP")
    refusal = site.cli("swarm", "init", "--host", nftables.login, "--firewall", status=1)
    assert ("the nftables chain `inet filter input` is in charge" in refusal, is_blank(nftables)) == (True, True)

    rules = needed_rules(ClusterSpec(), control_port=2377, peers=[site.network.address(LAPTOP)])
    for server in (nftables, iptables):
        firewalls = server.run(script("firewalls")).strip().removeprefix("firewalls=")
        as_root(server, "\n".join(("set -e", *commands(firewalls, rules, with_devices=True))))
        for port in (2378, 29999):
            with pytest.raises(ConnectionRefusedError):
                connect(site, server, port)
