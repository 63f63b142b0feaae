"""The machines of the guide's reader: a laptop with a clone, empty servers, and stand-ins for the internet's services.

All are in one test network, from which nothing else is reachable. The laptop also serves a registry, an ACME CA, an S3
bucket and a webhook. The images `python` and `postgres` take their programs from this machine's /usr.
"""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from subprocess import DEVNULL
from typing import Final

import yaml

from scripts.cluster import Namespaces, NodeLocation, blocking_until
from scripts.cluster.internet import Internet
from swarmpy.daemon.node_file import NAME
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from swarmpy.util.addresses import Address
from swarmpy.worker.machine.namespace import open_in
from tests.support.backup_servers import LOGIN, s3_server, write_certificates
from tests.support.builders import commit_all, isolated_buildah
from tests.support.docker_registry import DockerRegistry
from tests.support.images import (
    BuiltImage,
    Entry,
    ImageBuilder,
    busybox_entries,
    directory,
    push,
    symlink,
    write_layout_tar,
)
from tests.support.needs import locate, postgresql_programs
from tests.support.pages import ROOT
from tests.support.servers import Server, make_archive
from tests.support.sshd import Laptop, write_script
from tests.support.swarm import is_listening
from tests.support.terminal import TerminalSession

LAPTOP: Final = 99
_HOST_NAMES: Final = "hello.example.com notes.example.com"
_MONITOR: Final = "1ms"  # by default, each deploy watches its new tasks for 10 s
_REGISTRY_PORT, _ACME_PORT, _ACME_ROOTS_PORT, _WEBHOOK_PORT = 5000, 14000, 15000, 8000


class _Addresses(Namespaces):
    def address(self, number: int) -> str:
        return f"203.0.113.{number}"


class _Webhook(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

    def log_message(self, *arguments: object) -> None:
        """Keep the requests out of the test's output."""


class GuideSite:
    """Everything ends with `stack`. The run's sandbox then removes the directory, along with the nodes' cgroups.

    Attributes:
        placeholders: the guide's names for the reader's own accounts, and what they are here.
        acme_flags: the flags of `swarm update` that select the test CA.
    """

    def __init__(self, stack: ExitStack, network: Internet | None = None) -> None:
        self._stack, self._root = stack, Path(tempfile.mkdtemp(prefix="guide-"))
        self._network = stack.enter_context(closing(network or _Addresses()))
        self._location = self._network.locate(LAPTOP)
        self._laptop = Laptop(self._root / "laptop")
        self._hosts = self._root / "hosts"
        self.point_dns_at(1)
        self.servers: dict[int, Server] = {}
        self.clone = self._create_clone()
        self.terminal = self._open_terminal()
        self._start_registry()
        self.acme_flags = self._start_ca()
        bucket, webhook = stack.enter_context(s3_server(self._root / "s3", self._location)), self._start_webhook()
        self.placeholders = {
            "s3://s3.example.com/backups/prod": bucket.url,
            "YOUR_KEY_ID": LOGIN.username,
            "YOUR_SECRET_KEY": f"'{LOGIN.password}'",
            "https://hooks.example.com": webhook,
            "https://monitor.example.com": webhook,
        }

    def rent_server(self, number: int) -> None:
        server = Server(self._root / f"server{number}", self._network, number, self._laptop, containers=True)
        self._stack.callback(server.power_off)
        # The names of a node's cgroups derive from its state directory, so each needs a path of its own.
        (state := self._root / f"state{number}").mkdir(mode=0o700)
        mirror = Address(self._location.address, _REGISTRY_PORT)
        (state / NAME).write_text(f'[registry]\nmirrors."docker.io" = ["http://{mirror}"]\ninsecure = ["{mirror}"]\n')
        for program in ("restic", "runc"):  # not in the PATH of these servers
            (server.programs / program).symlink_to(locate(program))
        server.run(f"ln -s {state} /var/lib/swarmpy")
        self.servers[number] = server

    def lose_server(self, number: int) -> None:
        assert isinstance(self._network, Namespaces), "only a switch can unplug a server"
        self._network.unplug(number)
        self.servers.pop(number).power_off()

    def point_dns_at(self, number: int) -> None:
        self._hosts.write_text(f"127.0.0.1 localhost\n{self._network.address(number)} {_HOST_NAMES}\n")

    def _url(self, scheme: str, port: int) -> str:
        return f"{scheme}://{Address(self._location.address, port)}"

    def _create_clone(self) -> Path:
        clone = self._laptop.directory / "clone"
        for name in ("hello", "notes"):
            shutil.copytree(ROOT / "examples" / name, clone / "examples" / name)
            path = clone / "examples" / name / "compose.yaml"
            document = yaml.safe_load(path.read_text().replace("@hourly", "@yearly"))  # no backup in mid-test
            for service in document["services"].values():
                service.setdefault("deploy", {})["update_config"] = {"monitor": _MONITOR}
                if name == "notes":
                    service.setdefault("volumes", []).append("/usr:/usr:ro")
            path.write_text(json.dumps(document))
        archive = make_archive(self._laptop.directory)
        for place in (clone, clone / "examples/notes"):  # where the CLI looks before it downloads the parts of one
            for file in self._laptop.directory.glob(f"{archive.name}*"):
                (place / file.name).symlink_to(file)
        (clone / ".gitignore").write_text(".exported\n")  # the terminal's
        commit_all(clone)
        return clone

    def _open_terminal(self) -> TerminalSession:
        builder = self._stack.enter_context(isolated_buildah(self._root / "buildah"))
        for name, image in {"busybox:latest": _busybox_image(), "python:3.13-slim": _python_image()}.items():
            write_layout_tar(archive := self._root / "base.tar", {name: image})
            script = f"buildah tag $(buildah pull --quiet oci-archive:{archive}) docker.io/library/{name}"
            subprocess.run(["sh", "-ec", script], env=builder, check=True)
        write_script(self._laptop.directory / "bin/swarmpy", f'exec {sys.executable} -m swarmpy "$@"')
        environ = builder | self._laptop.environ
        environ |= {
            "PATH": f"{self._laptop.directory}/bin:{builder['PATH']}",
            "TERM": "dumb",
            "LANG": "C.UTF-8",
            "CURL_CA_BUNDLE": str(self._root / "acme-root.pem"),
            DEFAULT_REGISTRY_VARIABLE: f"127.0.0.1:{_REGISTRY_PORT}",
        }
        return TerminalSession(self.clone, environ, self._on_laptop())

    def _on_laptop(self) -> tuple[str, ...]:
        script = f'mount --bind {self._hosts} /etc/hosts && exec "$@"'
        return (*self._location.nsenter, "unshare", "--mount", "sh", "-c", script, "sh")

    def _start_registry(self) -> None:
        everywhere = NodeLocation("0.0.0.0", self._location.netns)
        registry = self._stack.enter_context(DockerRegistry(port=_REGISTRY_PORT, location=everywhere))

        def publish() -> None:
            push(registry.url, "library/busybox", "latest", _busybox_image())
            push(registry.url, "library/postgres", "17", _postgres_image())

        open_in(self._location.netns, publish)

    def _start_ca(self) -> str:
        """Start Pebble, which validates over port 80, and make the laptop's curl trust it."""
        write_certificates(self._root, self._location.address)
        files = self._root / "certificates"
        config = {
            "listenAddress": f":{_ACME_PORT}",
            "managementListenAddress": f":{_ACME_ROOTS_PORT}",
            "certificate": str(files / "public.crt"),
            "privateKey": str(files / "private.key"),
            "httpPort": 80,
            "certificateValidityPeriod": 90 * 86400,
        }
        (files / "pebble.json").write_text(json.dumps({"pebble": config}))
        environ = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
        command = [*self._on_laptop(), "pebble", f"-config={files}/pebble.json"]
        pebble = self._stack.enter_context(subprocess.Popen(command, env=environ, stdout=DEVNULL, stderr=DEVNULL))
        self._stack.callback(pebble.kill)

        def download_root() -> None:
            blocking_until(lambda: is_listening("127.0.0.1", _ACME_ROOTS_PORT), what="Pebble listens")
            tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=files / "ca.crt"))
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
            with opener.open(f"{self._url('https', _ACME_ROOTS_PORT)}/roots/0") as response:
                (self._root / "acme-root.pem").write_bytes(response.read())

        open_in(self._location.netns, download_root)
        return f"--acme-directory {self._url('https', _ACME_PORT)}/dir --acme-ca-file {files}/ca.crt"

    def _start_webhook(self) -> str:
        server = open_in(self._location.netns, lambda: HTTPServer(("", _WEBHOOK_PORT), _Webhook))
        self._stack.enter_context(server)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self._stack.callback(server.shutdown)
        return self._url("http", _WEBHOOK_PORT)


def _image(files: Sequence[Entry], path: str, *variables: str, **config: object) -> BuiltImage:
    """Return busybox with more files, and with links to the libraries in a mounted /usr."""
    links = [directory("usr"), symlink("lib", "usr/lib"), symlink("lib64", "usr/lib64")]
    builder = ImageBuilder().layer([*busybox_entries(), *links]).layer(files)
    return builder.build({"Env": [f"PATH={path}", *variables], **config}, history=[{}, {}])  # buildah needs a history


def _busybox_image() -> BuiltImage:
    return _image([Entry("bin/printenv", b'#!/bin/sh\nenv | sed -n "s/^$1=//p"\n', 0o755)], "/bin")


def _python_image() -> BuiltImage:
    return _image([symlink("bin/python", "/usr/bin/python3"), Entry("bin/pip", b"#!/bin/sh\n", 0o755)], "/bin:/usr/bin")


def _postgres_image() -> BuiltImage:
    entrypoint = ROOT / "tests/testdata/databases/postgres-entrypoint.sh"
    files = [
        directory("run"),
        symlink("var/run", "../run"),
        symlink("bin/bash", "/usr/bin/bash"),
        Entry("etc/passwd", b"root:x:0:0::/:/bin/sh\ndb:x:999:999::/tmp:/bin/sh\n"),
        Entry("etc/group", b"root:x:0:\ndb:x:999:\n"),
        Entry(entrypoint.name, entrypoint.read_bytes(), 0o755),
        Entry("postgres-init.sql", b""),
    ]
    path, data = f"{postgresql_programs()}:/usr/bin", "PGDATA=/var/lib/postgresql/data"
    return _image(files, path, data, "LANG=C.UTF-8", Cmd=[f"/{entrypoint.name}"], StopSignal="SIGINT")
