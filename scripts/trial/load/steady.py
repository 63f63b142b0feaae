"""A fast visitor of one host: python -m scripts.trial.load.steady RECORDS HOST_NAME CA_FILE ADDRESS"""

from __future__ import annotations

import sys
from pathlib import Path

from scripts.trial.load.records import LoadClient, run
from scripts.trial.load.web import Visitor


def main(records: str, name: str, ca_file: str, address: str) -> None:
    run([LoadClient("steady", 0.05, Visitor(name, ca_file, [address]).view_page)], Path(records))


if __name__ == "__main__":
    main(*sys.argv[1:])
