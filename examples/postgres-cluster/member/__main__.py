"""The image's entrypoint."""

import logging
import os
import pwd
import subprocess
import sys
from pathlib import Path

from member import files, layout, rules
from member.supervisor import Supervisor


def main(command: list[str]) -> None:
    if not command or command[0].startswith("-"):
        command = ["postgres", *command]
    # A restore loads its dump in a container without a network, which needs a plain PostgreSQL.
    if command[0] != "postgres" or not _has_network():
        os.execvp("docker-entrypoint.sh", ["docker-entrypoint.sh", *command])
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s: member: %(message)s")
    _become_postgres()
    try:
        settings = rules.parse_settings(command[1:])
    except ValueError as error:
        sys.exit(str(error))
    # Patroni would only warn about an invalid setting.
    check = [
        "postgres",
        "-C",
        "port",
        "--log-min-messages=fatal",
        "-D",
        str(layout.VOLUME),
        f"--config-file={os.devnull}",
        *command[1:],
    ]
    if subprocess.run(check, stdout=subprocess.DEVNULL, check=False).returncode:
        sys.exit("PostgreSQL refuses a setting in the service's command")
    if (found := files.major_version()) not in (None, own := os.environ["PG_MAJOR"]):
        sys.exit(f"the data is from PostgreSQL {found}, which {own} cannot read: move it with a backup and a restore")
    Supervisor(settings).run()


def _has_network() -> bool:
    """Return whether there is an IPv4 route. Interfaces prove nothing, since tunnel modules add some everywhere."""
    return len(Path("/proc/net/route").read_text().splitlines()) > 1


def _become_postgres() -> None:
    if os.getuid() != 0:
        return
    user = pwd.getpwnam("postgres")
    os.chown(layout.VOLUME, user.pw_uid, user.pw_gid)
    os.initgroups(user.pw_name, user.pw_gid)
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)
    os.environ["HOME"] = user.pw_dir


if __name__ == "__main__":
    main(sys.argv[1:])
