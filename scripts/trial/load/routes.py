"""A visitor for each route and host: python -m scripts.trial.load.routes RECORDS NAME,NAME... CA_FILE ADDRESS..."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

from scripts.trial.load.records import LoadClient, run
from scripts.trial.load.web import Visitor

REQUESTS_PER_S: Final = 8
"""The load on each route, which the hosts share."""


def main(records: str, names: str, ca_file: str, *addresses: str) -> None:
    interval_s = len(addresses) / REQUESTS_PER_S
    clients = [
        LoadClient(f"{name}@{address}", interval_s, Visitor(name, ca_file, [address]).read_task_id)
        for name in names.split(",")
        for address in addresses
    ]
    run(clients, Path(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
