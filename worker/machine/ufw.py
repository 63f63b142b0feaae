"""Reads the rules and settings of the host's ufw from its files, and runs the `ufw` command."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.errors import precondition

TIMEOUT_S: Final = 60.0
MIN_FREE_BYTES: Final = 4 << 20
_ANY: Final = ("any", "0.0.0.0/0", "::/0")
_TUPLE: Final = "### tuple ### "
_COMMENT: Final = " comment="


class UfwRule(NamedTuple):
    """A rule for incoming traffic. An empty field matches anything.

    Attributes:
        action: `allow`, `deny`, `reject` or `limit`, with a suffix such as `_log` if the rule logs.
        ports: the first and last port of each range.
        is_narrowed: the rule is also restricted to an interface or a source port.
    """

    action: str
    protocol: str = ""
    ports: tuple[tuple[int, int], ...] = ()
    source: str = ""
    destination: str = ""
    is_narrowed: bool = False
    comment: str = ""
    is_ipv6: bool = False

    @property
    def denies(self) -> bool:
        return self.action.startswith(("deny", "reject"))

    @property
    def is_for_all_clients(self) -> bool:
        return not (self.source or self.destination or self.is_narrowed)

    def may_match(self, protocol: str, port: int) -> bool:
        has_port = not self.ports or any(first <= port <= last for first, last in self.ports)
        return has_port and self.protocol in ("", protocol)


def parse_rules(text: str) -> list[UfwRule]:
    """Return the incoming rules of a `user.rules` file, in order. Raises ValueError for a malformed rule.

    Only the comments are parsed: ufw stores each rule in a comment, and generates the rest of the file from those.
    Running `ufw status` instead would take a tenth of a second, and would hide the ports of application profiles.
    """
    rules = []
    for line in text.splitlines():
        if line.startswith(_TUPLE):
            fields, _, comment = line.removeprefix(_TUPLE).partition(_COMMENT)
            action, *matches, direction = fields.split()
            protocol, ports, destination, source_ports, source = (
                "" if match in _ANY else match for match in matches[:5]
            )
            if direction.startswith("in") and not action.startswith("route:"):
                ranges = tuple((int(span.split(":")[0]), int(span.split(":")[-1])) for span in ports.split(",") if span)
                is_narrowed, comment = bool(source_ports) or direction != "in", _decode(comment)
                is_ipv6 = ":" in matches[2]
                rules.append(UfwRule(action, protocol, ranges, source, destination, is_narrowed, comment, is_ipv6))
    return rules


def _decode(comment: str) -> str:
    return bytes.fromhex(comment).decode(errors="replace")


class Ufw:
    """Reads and runs the host's ufw firewall, whose files are under `root`.

    All methods block, and raise `SwarmError`.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root

    def rules(self, *, ipv4_only: bool = False) -> list[UfwRule]:
        """Return the incoming rules. A rule for both IP versions appears twice."""
        names = ("user.rules",) if ipv4_only else ("user.rules", "user6.rules")
        try:
            return [rule for name in names for rule in parse_rules(self._read(f"etc/ufw/{name}"))]
        except ValueError as error:
            raise precondition(f"a rule in /etc/ufw is malformed ({error}): see `ufw status`") from error

    def settings(self) -> dict[str, str]:
        """Return settings such as `ENABLED` and `DEFAULT_INPUT_POLICY`, with their values in lowercase."""
        text = "\n".join(map(self._read, ("etc/default/ufw", "etc/ufw/ufw.conf")))
        return {name: value.lower() for name, value in re.findall(r"""^(\w+)=["']?(\w*)""", text, re.MULTILINE)}

    def has_custom_input_rules(self) -> bool:
        """Return whether the user has added rules for incoming traffic to `before.rules`, which ufw evaluates first."""
        actual, shipped = (
            {line for line in self._read(path).splitlines() if re.match(r"-[AI] (ufw-\S*input|INPUT)\b", line)}
            for path in ("etc/ufw/before.rules", "usr/share/ufw/iptables/before.rules")
        )
        return not actual <= shipped

    def is_installed(self) -> bool:
        return find_program("ufw") is not None

    def run(self, *arguments: str) -> None:
        """Run the `ufw` command, or raise if the disk is full.

        On a full disk, ufw would truncate its rule files, report success, and block SSH after the next boot.
        """
        try:
            disk = os.statvfs(self._root / "etc/ufw")
        except OSError as error:
            raise precondition(f"cannot read /etc/ufw ({error.strerror}): reinstall ufw") from error
        if disk.f_bfree * disk.f_frsize < MIN_FREE_BYTES:
            raise precondition("the disk with /etc/ufw is full, so ufw's rules are not updated: free some space")
        run_program("ufw", *arguments)

    def _read(self, path: str) -> str:
        try:
            return (self._root / path).read_text(errors="replace")
        except OSError as error:
            raise precondition(f"cannot read /{path} ({error.strerror}): reinstall ufw") from error


def run_program(name: str, *arguments: str) -> str:
    """Run a system program such as ufw, and return its output. Raises FAILED_PRECONDITION if that fails."""
    command = " ".join((name, *arguments))
    try:
        done = subprocess.run(
            [find_program(name) or name, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
    except OSError as error:
        raise precondition(f"cannot run `{command}`: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise precondition(f"`{command}` did not finish within {TIMEOUT_S:g} s") from error
    if done.returncode:
        raise precondition(f"`{command}` failed: {' '.join(done.stderr.split())[:300]}")
    return done.stdout


def find_program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path=os.pathsep.join(("/usr/sbin", "/sbin")))
