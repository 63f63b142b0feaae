"""The credentials and the recovery key of a backup target, from flags and environment variables."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.storage.backup_target import MAX_CREDENTIAL_LENGTH, REST, S3, TargetCredentials, target_kind
from swarmpy.parsing.data import read_data_file
from swarmpy.security.recovery_key import check_recovery_key

CREDENTIAL_FLAGS: Final = (
    Flag("ssh-key", "FILE", "Private key for an SFTP target, without a passphrase"),
    Flag("ssh-host-key", "FILE", "The SFTP server's public key, or the output of ssh-keyscan"),
    Flag("ca-file", "FILE", "CA certificate of an S3 or REST server that the nodes do not trust", alias="ca-cert"),
)
RECOVERY_KEY_FLAG: Final = Flag(
    "recovery-key-file", "FILE|-", "Read the recovery key of the existing backups from a file or standard input"
)
_VARIABLES: Final[Mapping[str, tuple[str, str]]] = {
    S3: ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    REST: ("RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD"),
}
"""The names of the credentials' environment variables.

They are restic's own names, so that the same environment also works for a restore without swarmpy.
"""
_HOST_KEY: Final = re.compile(
    r"^(?:[^#@\s]+ )??((?:ssh|ecdsa)-[\w.-]+ [A-Za-z0-9+/]+=*)(?:\s|$)", re.MULTILINE | re.ASCII
)
"""A line of a public key file or of known_hosts, other than a comment or a marker such as `@revoked`."""


def read_credentials(url: str, flags: FlagValues, environ: Mapping[str, str]) -> TargetCredentials:
    """Read a backup target's credentials from the flags and the environment.

    Whitespace around a value is dropped, because files from Windows and pasted keys often have some.
    """
    kind = target_kind(url)
    username, password = (environ.get(name, "") for name in _VARIABLES[kind]) if kind in _VARIABLES else ("", "")
    if kind == S3 and environ.get("AWS_SESSION_TOKEN"):
        raise usage_error("AWS_SESSION_TOKEN is set, so the credentials would expire: use a permanent access key")
    host_keys = tuple(_HOST_KEY.findall(_read_file(flags, "ssh-host-key")))
    if flags.any("ssh-host-key") and not host_keys:
        raise usage_error("the file given to --ssh-host-key has no public key: create the file with `ssh-keyscan HOST`")
    return TargetCredentials(
        username=username.strip(),
        password=password.strip(),
        region=environ.get("AWS_DEFAULT_REGION", "").strip() if kind == S3 else "",
        ca_certificate=_read_file(flags, "ca-file"),
        ssh_key=_read_file(flags, "ssh-key").replace("\r\n", "\n"),
        ssh_host_keys=host_keys,
    )


def read_recovery_key(session: Session, path: str) -> str:
    """Read a recovery key from a file, or for `-` from standard input, with a prompt on a terminal."""
    if path != "-":
        key = read_data_file(Path(path), MAX_CREDENTIAL_LENGTH).decode(errors="replace")
    elif (stream := session.stdin()).isatty():
        import getpass

        try:
            key = getpass.getpass("Recovery key: ")
        except EOFError as error:
            raise precondition("no recovery key was given") from error
    else:
        key = stream.readline(MAX_CREDENTIAL_LENGTH)
    check_recovery_key(key.strip())
    return key.strip()


def _read_file(flags: FlagValues, name: str) -> str:
    path = flags.text(name)
    return "" if path is None else read_data_file(Path(path), MAX_CREDENTIAL_LENGTH).decode(errors="replace")
