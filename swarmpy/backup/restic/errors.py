"""Translation of restic's failures into errors with a cause and a fix. Pure."""

from __future__ import annotations

import contextlib
import json
import re
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.storage.backup_target import SFTP
from swarmpy.reasons import Reason

_FILES_MISSING: Final = 3
_NO_REPOSITORY: Final = 10
_BY_EXIT_CODE: Final[dict[int | None, str]] = {
    _NO_REPOSITORY: "there are no backups here; check the URL, and that a directory is mounted on this node",
    11: "another restic process has locked it; try again later, as the lock of a dead one expires within 30 minutes",
    12: "its backups were made with another recovery key; give that key, or use another path for new backups",
}
_MAX_CAUSES: Final = 30
_MAX_CAUSE_LENGTH: Final = 300

_RETRY: Final = re.compile(r"returned error, retrying after (?P<delay>\S+): (?P<cause>.*)")
_MINUTES: Final = re.compile(r"\d+m\d")
_VANISHED: Final = re.compile(r"no such file or directory|not a directory|changed type")
_NOISE: Final = re.compile(r"Is there a repository at.*|^Fatal:|^subprocess ssh:", re.DOTALL)
_NO_SPACE: Final = r"no space left|quota|insufficient storage|storage backend has reached"
_NO_BUCKET: Final = r"bucket does not exist"
_MISSING_PACK: Final = r"<data/\w+>.*(does not exist|no such file)"
_DISCONNECTED: Final = re.compile(r"ssh command exited|connection lost")
_UNREACHABLE: Final = (
    r"ssh command exited|connection (refused|reset|closed|lost)|timeout|timed out|unreachable|no route"
)
_NO_SESSION: Final = r"unable to start the sftp session"
_LOCK_KEPT: Final = re.compile(r"Remove\(<lock/")
_FATAL: Final = re.compile(f"{_NO_SPACE}|{_NO_BUCKET}|^unable to remove", re.IGNORECASE)
_FIXES: Final = {
    rf"restic-temp-pack.*({_NO_SPACE})": "free some space on the node, which needs it for temporary files",
    _NO_SPACE: "free some space there, or keep fewer backups",
    _NO_BUCKET: "create the bucket, or correct the URL",
    r"host key verification failed": "give the server's current key with --ssh-host-key",
    r"x509:": "give the server's CA with --ca-file (--no-ca-file for a public one), and use its certificate's name",
    r"region.* is wrong|unexpected scope": "set AWS_DEFAULT_REGION to the bucket's region, or use --no-region",
    r"HTTP response to HTTPS": "enable TLS on the server, or use s3+http:// or rest+http://",
    r"permission denied \(publickey": "give credentials that the server accepts: a private key without a passphrase",
    r"no such host|could not resolve": "check the URL, which starts with a host name, as in s3://HOST/BUCKET",
    r"access denied|signature|access key|\(40[13]\)|unauthorized|forbidden|permission denied|load key": (
        "check the target's credentials and their permissions"
    ),
    _UNREACHABLE: "check that the target is running, and that this node can reach it",
    # restic sometimes exits before it has passed on the message of ssh.
    _NO_SESSION: "check that the target is running, its credentials, and --ssh-host-key",
    r"ciphertext verification|invalid data|contains errors|damaged|not found in|too short|" + _MISSING_PACK: (
        "the repository is damaged: see the manual's section on repairing a repository"
    ),
}
"""The fix for each kind of failure, by a pattern in restic's messages. The first match counts."""


class ErrorOutput:
    """Collects the causes of a failure from restic's standard error, which mixes JSON and plain lines.

    restic's exit status is not enough: it retries a failed request for 15 minutes, even if nothing listens at the
    address, and it exits with 0 after failing to delete a snapshot. `retries` and `is_fatal` let the caller decide when
    to give up.

    A retry delay of one minute is fatal: the delay doubles, so by then the outage has lasted about two minutes. A lost
    SFTP connection is fatal too, because restic never reconnects, and may then hang or report damage.
    """

    def __init__(self) -> None:
        self.retries = 0
        self.is_fatal = False
        self._has_vanished, self._file_error = False, ""
        self._reason = Reason.NONE
        self._causes: list[str] = []

    def add(self, line: str) -> None:
        retry = _RETRY.search(line)
        self.retries += retry is not None
        if cause := " ".join(_NOISE.sub("", retry["cause"] if retry else _message_of(line)).split()):
            is_about_file = '"message_type":"error"' in line
            if is_about_file and _VANISHED.search(cause):
                self._has_vanished = True
            else:  # a vanished file's name could match any of these patterns, so its line is skipped
                if is_about_file:
                    self._file_error = cause[:_MAX_CAUSE_LENGTH]
                self.is_fatal |= bool(_FATAL.search(cause) or (retry and _MINUTES.match(retry["delay"])))
                self.is_fatal |= not is_about_file and bool(_DISCONNECTED.search(cause))
                if _LOCK_KEPT.match(line):
                    self._reason = Reason.LOCK_NOT_DELETED
            self._causes.append(cause[:_MAX_CAUSE_LENGTH])
            if len(self._causes) > _MAX_CAUSES:  # the first ones are kept, since the others often follow from them
                del self._causes[_MAX_CAUSES // 2]

    def has_succeeded(self, exit_code: int) -> bool:
        """Return whether restic succeeded. A backup may lack files that were deleted or replaced while it ran."""
        return exit_code == 0 or (exit_code == _FILES_MISSING and self._has_vanished and not self._file_error)

    def to_error(self, location: str, exit_code: int | None) -> SwarmError:
        """Return the error for a run on the repository at `location`.

        The code is NOT_FOUND only if the repository does not exist.
        """
        code = Code.NOT_FOUND if exit_code == _NO_REPOSITORY else Code.FAILED_PRECONDITION
        pattern, explanation = self._explain(exit_code)
        reason = self._reason
        # These patterns mean that the connection was lost, not that the login was refused.
        if pattern in (_UNREACHABLE, _NO_SESSION) and location.startswith(f"{SFTP}:"):
            reason = Reason.TARGET_DISCONNECTED
        return SwarmError(code, f"{location}: {_BY_EXIT_CODE.get(exit_code) or explanation}", reason=reason)

    def _explain(self, exit_code: int | None) -> tuple[str, str]:
        """Return the pattern in `_FIXES` that applies, if any, and the cause with its fix."""
        if exit_code == _FILES_MISSING and self._file_error:
            return "", f"{self._file_error}; check that file, and the node's disk"
        for pattern, fix in _FIXES.items():
            for cause in reversed(self._causes):
                if re.search(pattern, cause, re.IGNORECASE):
                    return pattern, f"{cause.rstrip('.')}; {fix}"
        return "", "; ".join(dict.fromkeys(self._causes[-2:])) or f"restic ended with status {exit_code}"


def _message_of(line: str) -> str:
    with contextlib.suppress(ValueError):  # then it is a plain line
        match json.loads(line):
            case {"message": str(message)} | {"error": {"message": str(message)}}:
                return message
    return line
