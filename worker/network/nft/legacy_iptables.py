"""Support for iptables-legacy tables, which have no netlink API and are changed by running `iptables`."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.network.nft.openings import TASK_FORWARDING, FirewallOpening

IN_USE: Final = Path("/proc/thread-self/net/ip_tables_names")
PROGRAMS: Final = (("iptables-legacy",), ("/usr/sbin/iptables-legacy",), ("iptables",), ("/usr/sbin/iptables",))
IPV6_IN_USE: Final = IN_USE.with_name("ip6_tables_names")
IPV6_PROGRAMS: Final = tuple((program.replace("iptables", "ip6tables"),) for (program,) in PROGRAMS)
COMMAND_TIMEOUT_S: Final = 10
USER_CHAIN: Final = "DOCKER-USER"


class LegacyIptables:
    """The iptables-legacy tables of one network namespace. `iptables` is run only if those tables are in use.

    Args:
        programs: candidate commands. The first that is installed and reports a legacy version is used.
        in_use: the kernel's list of the legacy tables loaded in the namespace.
    """

    def __init__(self, programs: Sequence[Sequence[str]] = PROGRAMS, in_use: Path = IN_USE) -> None:
        self._programs = programs
        self._in_use = in_use

    def ensure(self, mark: str, prefix: str, opening: FirewallOpening = TASK_FORWARDING) -> tuple[str, ...]:
        """Add accept rules with the comment `mark`, if the tables are in use. Return any error messages."""
        if not self.are_used():
            return ()
        try:
            return self._ensure(mark, prefix, opening)
        except SwarmError as error:  # timed out on the xtables lock, or iptables is broken
            return (f"the host uses iptables-legacy, which may drop {opening.traffic}: {error.message}",)

    def _ensure(self, mark: str, prefix: str, opening: FirewallOpening) -> tuple[str, ...]:
        program = self._program()
        if program is None:
            return (
                f"the host uses iptables-legacy, but the iptables program is not installed: if its {opening.chain} "
                f"chain drops packets, {opening.traffic} is lost; install iptables",
            )
        rules = [line for line in self._run(program, "-S", opening.chain) if line[0] == "-A"]
        ours = [line for line in rules if mark in line]
        directions = ("-o", "-i") if opening.includes_outgoing else ("-i",)
        if len(ours) == len(directions):
            return ()
        self._delete(program, ours)
        rules = [line for line in rules if mark not in line]
        position = next((number for number, line in enumerate(rules, 1) if line[-2:] == ["-j", USER_CHAIN]), 0) + 1
        for direction in directions:
            args = (direction, f"{prefix}+", "-m", "comment", "--comment", mark, "-j", "ACCEPT")
            self._run(program, "-I", opening.chain, str(position), *args)
        return ()

    def remove(self, mark: str, opening: FirewallOpening = TASK_FORWARDING) -> None:
        """Remove the rules with the comment `mark`, if any.

        Raises:
            SwarmError: iptables failed.
        """
        program = self._program() if self.are_used() else None
        if program is not None:
            self._delete(program, [line for line in self._run(program, "-S", opening.chain) if mark in line])

    def _delete(self, program: Sequence[str], rules: Sequence[Sequence[str]]) -> None:
        for line in rules:
            self._run(program, "-D", *line[1:])

    def are_used(self) -> bool:
        """Return whether the host uses the legacy `filter` table."""
        try:
            return "filter" in self._in_use.read_text().split()
        except FileNotFoundError:
            return False  # a kernel without legacy iptables

    def _program(self) -> Sequence[str] | None:
        for program in self._programs:
            with suppress_code(Code.NOT_FOUND):
                if any("legacy" in word for line in self._run(program, "--version") for word in line):
                    return program
        return None

    def _run(self, program: Sequence[str], *args: str) -> list[list[str]]:
        """Run the program and return the words of each line that it prints."""
        wait = () if args == ("--version",) else ("-w", "5")  # wait for the xtables lock
        command = [*program, *wait, *args]
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=True)
        except FileNotFoundError as error:
            raise SwarmError(Code.NOT_FOUND, f"{program[0]} is not installed") from error
        except (OSError, subprocess.SubprocessError) as error:
            detail = getattr(error, "stderr", "") or error
            raise SwarmError(
                Code.FAILED_PRECONDITION, f"{shlex.join(command)} failed: {str(detail).strip()}"
            ) from error
        return [shlex.split(line) for line in done.stdout.splitlines()]
