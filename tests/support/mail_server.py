"""Exim on loopback, run from a test's directory. It has no routers, so what it accepts stays in its queue."""

from __future__ import annotations

import asyncio
import email
import email.policy
import os
import re
import socket
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.message import EmailMessage
from pathlib import Path

from scripts.cluster import until
from swarmpy.security.server_certificates import issue_internal, new_internal_root
from tests.support.ports import free_port

USER = "al+erts@example.test"
PASSWORD = "p@ss:/#%41? wört\\$"
_CONFIG = r"""
exim_user = UID
exim_group = GID
primary_hostname = mail.example.test
spool_directory = DIR/spool
log_file_path = DIR/%s.log
keep_environment =
disable_ipv6
queue_only
smtp_accept_max = 0
local_interfaces = 127.0.0.1
daemon_smtp_ports = STARTTLS_PORT : IMPLICIT_PORT : RELAY_PORT : LOGIN_PORT
tls_on_connect_ports = IMPLICIT_PORT
tls_advertise_hosts = ${if ={$received_port}{RELAY_PORT}{}{*}}
tls_certificate = DIR/server.pem
acl_smtp_rcpt = recipient
acl_smtp_data = content

begin acl
recipient:
  deny    !authenticated = *
          condition = ${if !={$received_port}{RELAY_PORT}}
          message = log in first
  deny    local_parts = unknown
          message = no such user
  defer   local_parts = lsearch;DIR/greylist
          message = greylisted, try again later
  accept
content:
  deny    condition = ${if match{$h_subject:}{lottery}}
          message = looks like spam
  accept

begin authenticators
plain:
  driver = plaintext
  public_name = PLAIN
  server_advertise_condition = ${if !={$received_port}{LOGIN_PORT}}
  server_condition = ${if eq{$auth2 $auth3}{${readfile{DIR/login}}}}
login:
  driver = plaintext
  public_name = LOGIN
  server_prompts = Username:: : Password::
  server_condition = ${if eq{$auth1 $auth2}{${readfile{DIR/login}}}}
"""


class MailServer:
    """Rejects the recipient `unknown@` and a subject with "lottery". All ports but the relay's require a login.

    Attributes:
        ports: `starttls`; `implicit`, for TLS from the start; `login`, with STARTTLS and only AUTH LOGIN; and `relay`,
            which has no TLS, and yet offers to take a password.
    """

    def __init__(self, directory: Path) -> None:
        self._directory, self._process = directory, None
        self.ports = {name: free_port() for name in ("starttls", "implicit", "login", "relay")}
        directory.mkdir()
        root = new_internal_root("mail", time.time())
        certificate = issue_internal(root, "localhost", time.time())
        self.ca_file = directory / "ca.pem"
        self.ca_file.write_bytes(root.cert_pem)
        (directory / "server.pem").write_bytes(certificate.chain_pem + certificate.key_pem)
        macros = {"DIR": directory, "UID": os.getuid(), "GID": os.getgid()}
        macros |= {f"{name.upper()}_PORT": port for name, port in self.ports.items()}
        config = directory / "exim.conf"
        config.write_text("".join(f"{name} = {value}\n" for name, value in macros.items()) + _CONFIG)
        config.chmod(0o644)
        self._command = ("exim4", "-C", str(config))
        self.set_password(PASSWORD)
        self.greylist()

    def address(self, port: str = "starttls") -> str:
        return f"localhost:{self.ports[port]}"

    def set_password(self, password: str) -> None:
        self._replace("login", f"{USER} {password}")

    def greylist(self, *local_parts: str) -> None:
        """Defer the mail for these recipients, and no others."""
        self._replace("greylist", "".join(f"{name}\n" for name in local_parts))

    def messages(self, subject: str = "") -> list[EmailMessage]:
        """Return what it has accepted with this in its subject. The header `Received` says how a message arrived."""
        paths = sorted(self._directory.glob("spool/input/*-H"), key=lambda path: (path.stat().st_mtime_ns, path))
        messages = map(_read_spool, paths)
        return [message for message in messages if subject in message["Subject"]]

    async def start(self) -> None:
        self._process = await asyncio.create_subprocess_exec(*self._command, "-bdf", stdin=subprocess.DEVNULL)
        await until(self._is_listening, what="Exim listens", deadline_s=60)

    async def stop(self) -> None:
        if self._process is not None and self._process.returncode is None:
            self._process.terminate()
            await self._process.wait()

    def _is_listening(self) -> bool:
        assert self._process.returncode is None, "Exim has exited"
        for port in self.ports.values():
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)):
                    return False
        return True

    def _replace(self, name: str, text: str) -> None:
        (self._directory / "new").write_bytes(text.encode())
        (self._directory / "new").replace(self._directory / name)


def _read_spool(header_file: Path) -> EmailMessage:
    """Read a queued message from its two files. `exim -Mvc` would fail while the message is still locked."""
    text, rest = b"", header_file.read_bytes().partition(b"\n\n")[2]
    while prefix := re.match(rb"(\d+). ", rest):  # each header follows its length and a flag
        end = prefix.end() + int(prefix[1])
        text, rest = text + rest[prefix.end() : end], rest[end:]
    body = header_file.with_name(f"{header_file.name[:-1]}D").read_bytes().partition(b"\n")[2]
    return email.message_from_bytes(text + b"\n" + body, policy=email.policy.default)


@asynccontextmanager
async def mail_server(directory: Path) -> AsyncIterator[MailServer]:
    server = MailServer(directory)
    try:
        await server.start()
        yield server
    finally:
        await server.stop()
