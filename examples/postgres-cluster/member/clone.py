"""Copies the primary's database to an empty member. Patroni runs this program."""

import argparse
import subprocess

from member import files

_TIMEOUTS = "connect_timeout=10 keepalives_idle=10 keepalives_interval=5 keepalives_count=3"
"""Without these, a copy would wait for two hours if its source lost power."""

if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--connstring", required=True)
    source = f"{parser.parse_known_args()[0].connstring} {_TIMEOUTS}"
    with files.new_database() as path:
        if status := subprocess.call(["pg_basebackup", "--checkpoint=fast", "--no-password", "-d", source, "-D", path]):
            raise SystemExit(status)  # Patroni tries again
