"""A visitor that adds notes: python -m scripts.trial.load.notes RECORDS HOST_NAME CA_FILE ADDRESS...

It gives up on a request early, so that its records show when writes work again, and not how long one request hangs.
"""

from __future__ import annotations

import sys
from pathlib import Path

from scripts.trial.load.records import LoadClient, run
from scripts.trial.load.web import Visitor


def main(records: str, name: str, ca_file: str, *addresses: str) -> None:
    run([LoadClient("note", 0.25, Visitor(name, ca_file, addresses, timeout_s=3.0).add_note)], Path(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
