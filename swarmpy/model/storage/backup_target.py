"""Backup targets: where backups are stored, and what is needed to open them."""

import enum
import re
from collections.abc import Collection
from typing import Final
from urllib.parse import SplitResult, urlsplit

from msgspec.structs import asdict, replace

from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.model.storage.backup_stamp import BackupStamp

MAX_TARGETS: Final = 10
MAX_URL_LENGTH: Final = 1024
MAX_CREDENTIAL_LENGTH: Final = 32 * 1024
DIRECTORY, S3, REST, SFTP = "directory", "s3", "rest", "sftp"
"""The kinds of targets."""

_SCHEMES: Final = (S3, "s3+http", REST, "rest+http", SFTP)
_URL_FORMS: Final = "s3://HOST/BUCKET[/PATH], sftp://USER@HOST/PATH, rest://HOST[/PATH] or an absolute path"
_URL_CHARACTERS: Final = re.compile(r"[\w.~+=@:/\[\]-]+", re.ASCII)
_HOST: Final = re.compile(r"[\w:][\w.:-]*", re.ASCII)
_USER: Final = re.compile(r"\w[\w.@-]*", re.ASCII)


class TargetCredentials(Model, frozen=True):
    """The credentials for a backup target's server, and the certificate or host keys that verify that server.

    Attributes:
        username, password: for S3, the access key's id and its secret; for a REST server, its login, if any.
        region: for S3; empty to ask the server.
        ca_certificate: in PEM format, if the system does not trust the server's certificate.
        ssh_key: a private key without a passphrase.
        ssh_host_keys: the server's public keys, each as `TYPE BASE64`.
    """

    username: str = ""
    password: str = ""
    region: str = ""
    ca_certificate: str = ""
    ssh_key: str = ""
    ssh_host_keys: tuple[str, ...] = ()

    def updated_with(self, new: "TargetCredentials", unset: Collection[str] = ()) -> "TargetCredentials":
        """Return a copy with the fields that `new` sets.

        Fields named in `unset` are cleared, unless `new` sets them.
        """
        if unknown := set(unset) - set(self.__struct_fields__):
            raise invalid(f"unknown credential {min(unknown)!r}: use one of {', '.join(self.__struct_fields__)}")
        return replace(self, **{name: value for name, value in asdict(new).items() if value or name in unset})


class TargetAccess(Model, frozen=True):
    """Everything that is needed to open all backups in a target. Only managers and admins ever have it."""

    url: str
    credentials: TargetCredentials = TargetCredentials()
    recovery_key: str = ""


class RepositoryAccess(Model, frozen=True):
    """The URL and credentials for the backups of one volume, or of the swarm's state if `volume` is empty.

    `stamp` is set only for a call that makes a backup. With `is_for_test`, the call is part of a restore test: it
    delays no other call, and leaves more of the disk free.
    """

    url: str
    credentials: TargetCredentials = TargetCredentials()
    volume: str = ""
    password: str = ""
    stamp: BackupStamp | None = None
    is_for_test: bool = False


class Ownership(enum.StrEnum):
    """Which swarm owns a backup target, as far as this swarm knows. The values are stored."""

    OWN = "own"
    INHERITED = "inherited"  # owned by the original swarm, from whose backup this swarm was recovered
    LOST = "lost"  # another swarm has taken it over, which is an issue until an admin decides
    FOREIGN = "foreign"  # owned by another swarm


class BackupTarget(Model, frozen=True):
    """A stored backup target. The API writes it, and the leader's `backups` loop records changes of its owner.

    Attributes:
        sealed_access: its `TargetAccess`, encrypted with the cluster's `data_key`; empty in API responses.
        is_read_only: backups are restored from it, but none are made or deleted. Recovery from a snapshot sets it, so
            that a copy of a swarm does not write to the original's backups.
        other_owner: the `identity` of the swarm that owns the target, if that is another swarm and is known.
        state_keep_s: the minimum time for which backups of the swarm's state are kept; 0 is forever, and None selects
            the same default as for volumes.
    """

    id: str
    name: str
    url: str
    sealed_access: bytes = b""
    is_read_only: bool = False
    version: int = 0
    created_at: float = 0.0
    ownership: Ownership = Ownership.OWN
    other_owner: str = ""
    state_keep_s: float | None = None

    @property
    def owner_label(self) -> str:
        """The owner's name for messages: the text `another swarm`, followed by its identity if that is known."""
        return f"another swarm ({self.other_owner})" if self.other_owner else "another swarm"

    @property
    def write_problem(self) -> str:
        """Why no backups can be written to this target, with the fix; empty if it is writable."""
        if not self.is_read_only:
            return ""
        subject, update = f"backup target {self.name}", "swarmpy backup target update"
        return {
            Ownership.OWN: f"{subject} is read-only: run `{update} --writable {self.name}`",
            Ownership.INHERITED: (
                f"{subject} is read-only since this swarm was restored: if the original is gone, run "
                f"`{update} --writable {self.name}`, and otherwise `{update} --read-only {self.name}`"
            ),
            Ownership.LOST: (
                f"{subject} was taken over by {self.owner_label}: if that has replaced this swarm, shut this one down; "
                f"if it was a mistake, run `{update} --take-over {self.name}`"
            ),
            Ownership.FOREIGN: (
                f"{subject} belongs to {self.owner_label}, so this one only reads it: for backups of its own, add "
                "another target and name it with --backup-target"
            ),
        }[self.ownership]


def target_kind(url: str) -> str:
    """Return the kind of a target. Raises INVALID_ARGUMENT without quoting the URL, which could hold a password."""
    if len(url) > MAX_URL_LENGTH or not _URL_CHARACTERS.fullmatch(url) or ".." in url.split("/"):
        raise invalid(f"the target's URL is empty, too long, or has special characters or `..`: use {_URL_FORMS}")
    if url.startswith("/"):
        return DIRECTORY
    parts = _split(url)
    kind = parts.scheme.partition("+")[0]
    if parts.password is not None or (parts.username is not None and kind != SFTP):
        raise invalid("the target's URL must not contain credentials: see `swarmpy backup target add --help`")
    if kind == SFTP and not _USER.fullmatch(parts.username or ""):
        raise invalid("the target's URL names no user: use sftp://USER@HOST/PATH")
    if (kind != REST and not parts.path.strip("/")) or (kind == S3 and parts.path.startswith("//")):
        raise invalid(f"the target's URL names no {'bucket' if kind == S3 else 'directory'}: use {_URL_FORMS}")
    return kind


def check_credentials(url: str, credentials: TargetCredentials) -> None:
    """Raise INVALID_ARGUMENT unless the URL is valid, and the credentials are those that its kind of target needs."""
    kind, given = target_kind(url), credentials
    texts = (given.username, given.password, given.region, given.ca_certificate, given.ssh_key, *given.ssh_host_keys)
    if sum(map(len, texts)) > MAX_CREDENTIAL_LENGTH or any("\0" in text for text in texts):
        raise invalid("the target's credentials are too long or contain a NUL character: check the files that you gave")
    # Without credentials, restic would use those of the machine, and ask a cloud's metadata service for them.
    if kind == S3 and not (given.username and given.password):
        raise invalid("an S3 target needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    if kind == SFTP and not (given.ssh_key and given.ssh_host_keys):
        raise invalid(
            "an SFTP target needs a private key and the server's public key: use --ssh-key and --ssh-host-key"
        )
    if kind != SFTP and (given.ssh_key or given.ssh_host_keys):
        raise invalid("SSH keys apply only to sftp:// targets: remove them")
    if given.ca_certificate and not url.startswith((f"{S3}:", f"{REST}:")):
        raise invalid("a CA certificate applies only to s3:// and rest:// targets: remove it")


def _split(url: str) -> SplitResult:
    try:
        parts = urlsplit(url)
        if url.partition(":")[0] in _SCHEMES and _HOST.fullmatch(parts.hostname or "") and parts.port != 0:
            return parts
    except ValueError as error:
        raise invalid(f"the target's URL has an invalid host or port: use {_URL_FORMS}") from error
    raise invalid(f"the target's URL is not valid: use {_URL_FORMS}")
