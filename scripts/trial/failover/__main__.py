"""The command line of the failover trial."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import shutil
import sys
import time
from collections.abc import Sequence
from typing import Final

from scripts.cluster import ROOT
from scripts.cluster.sandbox import isolated_run
from scripts.trial import imitations
from scripts.trial.__main__ import require_programs
from scripts.trial.deployment import TrialError
from scripts.trial.failover.events import EVENTS
from scripts.trial.failover.hosts import RebootingHosts
from scripts.trial.failover.site import PLAIN, Site
from swarmpy.errors import SwarmError
from tests.support.backup_servers import s3_server

OUTPUT: Final = ROOT / "build" / "failover"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m scripts.trial.failover", epilog=f"events: {', '.join(EVENTS)}")
    parser.add_argument("events", nargs="*", metavar="EVENT", help="the events to run, in this order (default: all)")
    names = parser.parse_args().events or list(EVENTS)
    if unknown := [name for name in names if name not in EVENTS]:
        parser.error(f"unknown event {unknown[0]!r}")
    if "move-in" in names[1:]:
        parser.error("move-in must be the first event")
    if os.geteuid() != 0:
        sys.exit("the trial needs root, for containers and network namespaces")
    require_programs()
    imitations.build_all()
    if OUTPUT.exists():
        shutil.rmtree(OUTPUT)
    try:
        with isolated_run():
            asyncio.run(run(names))
    except TrialError as error:
        sys.exit(f"FAILED: {error}\nThe commands and logs are in {OUTPUT}.")


async def run(names: Sequence[str]) -> None:
    async with RebootingHosts() as hosts:
        (storage := hosts.root / "storage").mkdir()
        with s3_server(storage, hosts.storage) as bucket:
            site = Site(hosts, bucket, OUTPUT)
            try:
                await site.set_up(PLAIN if names[0] == "move-in" else "compose.yaml")
                start_s = time.time()
                await site.deploy()
                print(f"The first deploy took {time.time() - start_s:.0f} s, at a load of {os.getloadavg()[0]:.0f}.")
                if site.members > 1:
                    await site.sql("TABLE made_by_init_script")
                print(f"{'EVENT':20}{'TOOK':>7}{'PAUSE':>8}{'WRITES':>8}{'LOST':>6}{'LOAD':>6}", flush=True)
                async with site.load():
                    await site.wait_until_healthy()
                    failed = [name for name in names if not await _run_event(site, name)]
                if failed:
                    raise TrialError(", ".join(failed))
            finally:
                await site.save_logs()


async def _run_event(site: Site, name: str) -> bool:
    """Run an event, print its row, and return whether it passed. Raise TrialError if the site does not heal.

    The pause is the longest time without an acknowledged write.
    """
    site.note(f"===== {name}")
    start_s = time.time()
    try:
        remark, has_passed = await EVENTS[name](site) or "", True
    except (TrialError, SwarmError, TimeoutError) as error:
        remark, has_passed = f"FAILED: {error}", False
        site.note(remark)
    await site.wait_for_write(time.time())
    await site.wait_until_healthy()
    acknowledged = [write for write in site.operations() if not write.error]
    lost = {write.key for write in acknowledged} - site.in_no_backup - set(await site.sql("SELECT text FROM notes"))
    times = [start_s, *(write.end_s for write in acknowledged if write.end_s > start_s)]
    pause_s = max(later - earlier for earlier, later in itertools.pairwise(times))
    figures = f"{time.time() - start_s:5.0f} s{pause_s:6.1f} s{len(times) - 1:8}{len(lost):6}{os.getloadavg()[0]:6.0f}"
    print(f"{name:20}{figures}  {remark}", flush=True)
    return has_passed and not lost


if __name__ == "__main__":
    main()
