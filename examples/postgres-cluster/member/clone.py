"""Copies the primary's database to an empty member. Patroni runs this program."""

import argparse
import subprocess

from member import files

if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--connstring", required=True)
    source = parser.parse_known_args()[0].connstring
    with files.new_database() as path:
        if status := subprocess.call(["pg_basebackup", "--checkpoint=fast", "--no-password", "-d", source, "-D", path]):
            raise SystemExit(status)  # Patroni tries again
