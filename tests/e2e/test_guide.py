"""Follows the guide as its reader would: from a laptop, over SSH, from one empty server to a rebuilt swarm."""

from __future__ import annotations

import os
import re
import time
from contextlib import ExitStack

import pytest

from scripts.cluster import blocking_until
from tests.support.guide_site import GuideSite
from tests.support.pages import Command, blocks, commands
from tests.support.terminal import TerminalResult

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("containers", "mesh", "sshd", "haproxy", "rsync", "restic", "tini", "ufw"),  # the servers
    pytest.mark.needs("buildah", "curl", "openssl", "sops", "age"),  # the laptop
    pytest.mark.needs("docker-registry", "pebble", "minio"),  # the internet
    pytest.mark.needs("postgresql", "flask", "gunicorn", "psycopg"),  # the application
]

PAGES = (
    "tutorial",
    "concepts",
    "web-app",
    "three-servers",
    "deploying",
    "rolling-back",
    "domains",
    "secrets",
    "data",
    "backups",
    "updating",
    "logs-and-alerts",
    "team",
    "maintenance",
    "failover",
    "production",
    "troubleshooting",
    "lost-node",
    "lost-swarm",
)
"""In the guide's order. tests/e2e/test_stack_build.py runs the page on CI."""
FOLLOWED = PAGES if os.environ.get("SWARMPY_WHOLE_GUIDE") else PAGES[: PAGES.index("three-servers")]
"""The pages from there on need up to seven servers and several minutes, so only `make guide` follows them."""
WITH_EXACT_OUTPUT = re.compile("^curl |service (exec|run) ")
DEADLINE_S = 180.0


def expected_status(command: Command) -> int:
    if "stack plan" in command.text:
        return 2  # there are changes to deploy
    return 1 if any(line.startswith("Error: ") for line in command.output) else 0


class Reader:
    """Types a page's commands, saves its named files, and answers questions."""

    def __init__(self, site: GuideSite) -> None:
        self.site = site
        self.answers = site.terminal.answers = {r"\[y/N\]": "y\n"}

    def type(self, text: str) -> TerminalResult:
        for placeholder, value in self.site.placeholders.items():
            text = text.replace(placeholder, value)
        return self.site.terminal.run(f'cd "$PWD"\n{text}', deadline_s=DEADLINE_S)  # so that a `cd` lasts

    def is_application_well(self) -> bool:
        issues = self.type("swarmpy alert issues")
        return issues.status == 0 and "notes_" not in issues.output

    def follow(self, name: str) -> None:
        page = f"docs/guide/{name}.md"
        for block in blocks(page):
            if saved := re.fullmatch(r"# (\w+\.yaml)", block.lines[0]):
                (self.site.clone / "examples/notes" / saved[1]).write_text(block.text)
        for command in commands(page):
            if not command.not_run:
                self.run(command)

    def run(self, command: Command) -> None:
        for number in map(int, re.findall(r" root@203\.0\.113\.(\d+)", command.text)):
            if number not in self.site.servers:
                self.site.rent_server(number)
        text = f"{command.text} {self.site.acme_flags}" if "--acme-email" in command.text else command.text
        started_s = time.monotonic()
        result = self.type(text)
        print(f"{command.place} ({time.monotonic() - started_s:.0f} s): $ {command.text}\n{result.output}")
        assert result.status == expected_status(command)
        if command.output and WITH_EXACT_OUTPUT.search(command.text):
            assert tuple(result.output.splitlines()[-len(command.output) :]) == command.output
        if key := re.search(r"SWMREC\S+", result.output):
            self.answers["Recovery key: "] = f"{key[0]}\n"


@pytest.mark.timeout(1200)
def test_a_reader_can_follow_the_guide():
    with ExitStack() as stack:
        site = GuideSite(stack)
        reader = Reader(site)
        for page in FOLLOWED:
            if page == "lost-node":
                site.lose_server(2)
                blocking_until(lambda: "Down" in reader.type("swarmpy node ls").output, what="server2 is down")
            elif page == "lost-swarm":
                for number in list(site.servers):
                    site.lose_server(number)
                site.point_dns_at(11)
            reader.follow(page)
            if page in ("rolling-back", "lost-swarm"):
                blocking_until(reader.is_application_well, what=f"the application has no issue after {page}")
