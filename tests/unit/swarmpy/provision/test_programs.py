"""The checks of a host's programs, from their output through `host.sh` to the messages."""

from __future__ import annotations

import subprocess

import pytest

from swarmpy.provision import checks, firewall, programs
from swarmpy.provision.shell import script
from tests.support.sshd import write_script

DEBIAN = {
    "uname": "6.1.0-37-amd64",
    "containerd": "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u1",
    "runc": "runc version 1.1.5+ds1\nspec: 1.0.2-dev",
    "haproxy": "HAProxy version 2.6.12-1+deb12u2 2025/04/29\nFeature list : +EPOLL +LUA +OPENSSL +PCRE2",
    "restic": "restic 0.18.0 compiled with go1.24.4 on linux/arm64",
    "apt-get": "",
    "apt-cache": "",
    "ss": "",
}
NGINX = 'LISTEN 0 511 *:80 *:* users:(("nginx",pid=7,fd=6))\nLISTEN 0 9 [::]:8443 [::]:* users:(("java",pid=8,fd=6))'
DOCKER = {"pidof": "7", "docker": "app 443/tcp, 0.0.0.0:8080->80/tcp, :::443->443/udp\nold [::]:79-81->79-81/tcp"}


@pytest.fixture
def run(tmp_path):
    def run(changes, *call):
        """Call a function on a host that has only these programs, each with a fixed output."""
        for name, output in (DEBIAN | changes).items():
            if output is not None:
                write_script(tmp_path / name, f"echo '{output}'")
        text = script("eval", f'has() {{ [ -e "{tmp_path}/$1" ]; }};', *call)
        done = subprocess.run(["/bin/sh", "-c", text], env={"PATH": tmp_path}, capture_output=True, check=True)
        return done.stdout.decode()

    return run


@pytest.mark.parametrize(
    ("changes", "problem", "warning"),
    [
        ({}, "", ""),
        ({"containerd": "containerd github.com/containerd/containerd/v2 v2.1.4 75cb2b7"}, "", ""),
        ({"containerd": "containerd containerd.io 1.4.13 9cc61520"}, "it has containerd 1.4.13", ""),
        ({"runc": "runc version 1.0.0~rc93+ds1"}, "it has runc 1.0.0, and containers need 1.1", ""),
        ({"runc": "runc version unknown\nspec: 1.0.2-dev"}, "", "its runc reports no version"),
        ({"haproxy": "HA-Proxy version 2.2.9-2 2023/01/01"}, "it has haproxy 2.2.9, and routes need 2.6", ""),
        (
            {"haproxy": "HAProxy version 3.0.1\nFeature list : -LUA +OPENSSL +PCRE"},
            "its haproxy was built without Lua",
            "",
        ),
        ({"haproxy": None, "apt-cache": "  Candidate: 2.4.24-0ubuntu0.22"}, "apt would install haproxy 2.4.24", ""),
        ({"haproxy": None, "apt-cache": "  Candidate: 1:2.10.1-1"}, "", ""),
        ({"haproxy": None, "apt-get": None}, "", ""),
        ({"uname": "5.4.0-216-generic"}, "", "it runs Linux 5.4.0"),
        ({"restic": None, "apt-cache": "  Candidate: 0.18.0-1+b4"}, "", ""),
        ({"restic": None, "apt-cache": "  Candidate: 0.14.0-1+b5"}, "", "backups need restic 0.18"),
        ({"ss": NGINX}, "", "nginx holds port 80/tcp"),
        ({"ss": "LISTEN 0 511 [::]:443 [::]:*"}, "", "another program holds port 443/tcp"),
        (DOCKER, "", "the Docker container old holds port 80/tcp"),
        (DOCKER | {"ss": NGINX.replace("nginx", "docker-proxy")}, "", "the Docker container old holds port 80/tcp"),
    ],
)
def test_versions_and_route_ports(run, changes, problem, warning):
    found = dict(line.split("=", 1) for line in run(changes, "programs", "80", "443", "restic").splitlines())
    warnings = (*programs.version_warnings(found, needs_restic=True), *programs.route_port_warnings(found, 80, 443))
    for messages, start in ((programs.version_problems(found), problem), (warnings, warning)):
        assert [message[: len(start)] for message in messages] == ([start] if start else []), found


def test_a_live_proxy_is_to_be_adopted_and_not_stopped():
    (warning,) = programs.route_port_warnings({"container_80": "traefik"}, 80, 443)
    assert ("--adopt" in warning, '"Moving a whole server"' in warning, "stop" in warning) == (True, True, False)


@pytest.mark.parametrize(("offered", "is_added"), [("0.18.0-1", True), ("0.9.6-1", False), ("(none)", False)])
def test_restic_is_installed_only_if_its_package_is_new_enough(run, offered, is_added):
    host = {"restic": None, "apt-cache": f"  Candidate: {offered}"}
    assert ("restic" in run(host, "select_restic; missing_packages").split()) == is_added


@pytest.mark.parametrize(
    ("offered", "apt_get", "is_added"),
    [
        ("1.21-1", "true", True),
        ("1.8.1-1", "true", True),
        ("1.21-1", "exit 100", False),
        ("0.17+dfsg-1.1", "true", False),
        ("(none)", "true", False),
    ],
)
def test_crun_is_installed_only_if_apt_can_download_one_that_is_new_enough(run, tmp_path, offered, apt_get, is_added):
    write_script(tmp_path / "apt-get", apt_get)
    host = {"apt-get": None, "apt-cache": f"  Candidate: {offered}"}
    assert ("crun" in run(host, "select_crun; missing_packages").split()) == is_added


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [
        ('SWARMPYD_OPTIONS="--addr 10.0.0.5"', False),
        ('SWARMPYD_OPTIONS="--state-dir /var/lib/swarmpy/ --addr 10.0.0.5"', False),
        ('# SWARMPYD_OPTIONS="--state-dir /srv/node"', False),
        ('SWARMPYD_OPTIONS="--addr 10.0.0.5 --state-dir /srv/node"', True),
        ("SWARMPYD_OPTIONS='--state-dir=/srv/node'", True),
        ('SWARMPY_STATE_DIR="/srv/node"', True),
    ],
)
def test_a_node_with_another_state_directory_is_refused(run, tmp_path, options, is_refused):
    (tmp_path / "options").write_text(f"{options}\n")
    stubs = dict.fromkeys(("firewall-cmd", "nft", "ip", "getent"), "")
    lines = run(stubs, f"swarmpy() {{ :; }}; options={tmp_path}/options;", "facts", "127.0.0.1").splitlines()
    facts = checks.parse_facts(dict(line.split("=", 1) for line in lines))
    assert ("/srv/node" in checks.unknown_membership(facts)) == is_refused


@pytest.mark.parametrize(
    ("iptables", "is_refused"),
    [
        ('[ "$2" = INPUT ] && echo "-A INPUT -j REJECT --reject-with icmp-host-prohibited"', True),  # Oracle's images
        ("false", True),  # the same, after its rules were flushed
        ("true", False),  # ufw is already active
    ],
)
def test_a_host_with_saved_rules_is_to_keep_them(run, tmp_path, iptables, is_refused):
    write_script(tmp_path / "iptables", iptables)
    write_script(tmp_path / "firewall-cmd", "false")
    stubs = dict.fromkeys(("netfilter-persistent", "nft", "ip6tables", "ip", "getent"), "")
    lines = run(stubs, "swarmpy() { :; };", "facts", "127.0.0.1").splitlines()
    facts = checks.parse_facts(dict(line.split("=", 1) for line in lines))
    problems = firewall.management_problems(facts.firewalls, can_have_ufw=True, has_saved_rules=facts.has_saved_rules)
    assert [("--firewall=false" in text, " off" in text) for text in problems] == [(True, False)] * is_refused


@pytest.mark.parametrize(("controllers", "found"), [("cpuset cpu io pids", ""), ("cpuset cpu io memory pids", "yes")])
def test_the_memory_cgroup_is_detected(run, tmp_path, controllers, found):
    (tmp_path / "cgroup.controllers").write_text(controllers)
    assert run({}, f"if has_memory_cgroup {tmp_path}; then printf yes; fi") == found
