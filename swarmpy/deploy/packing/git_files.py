"""The files that Git tracks in a directory. The functions block."""

from __future__ import annotations

import os
import shutil
import subprocess
import unicodedata
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import Final

from swarmpy.errors import invalid

_TIMEOUT_S: Final = 30.0
_SUBMODULE_MODE: Final = "160000"
_REPOSITORY_VARIABLES: Final = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""Variables to remove from the environment. Git sets them in hooks, and they would select the wrong repository."""


def find_work_tree(path: Path) -> Path | None:
    """Return the root of the Git work tree that contains `path`, if any."""
    return next((directory for directory in (path, *path.parents) if (directory / ".git").exists()), None)


class TrackedFiles:
    """The paths that Git tracks below a directory, relative to that directory.

    The set includes the parent directories of tracked files, and the contents of submodules.

    Raises:
        SwarmError: INVALID_ARGUMENT if Git is missing or fails.
    """

    def __init__(self, directory: Path, environ: Mapping[str, str]) -> None:
        self._directory = directory
        self._environ = {name: value for name, value in environ.items() if name not in _REPOSITORY_VARIABLES}
        self._paths: set[str] = set()
        self.empty_submodules: list[str] = []
        self._add_repository("")

    def __contains__(self, relative: str) -> bool:
        return _normalize(relative) in self._paths

    def __len__(self) -> int:
        return len(self._paths)

    def untracked(self) -> list[str]:
        """Return the paths that Git neither tracks nor ignores, and `.env`. A directory's name ends with a slash."""
        found = self._list("", "--others", "--exclude-standard", "--directory", "--no-empty-directory")
        has_dot_env = ".env" not in self and (self._directory / ".env").is_file()
        return sorted({*found, ".env"} if has_dot_env else found)

    def ignored(self) -> list[str]:
        """Return the paths that Git ignores: first the files, and then the directories, which end with a slash."""
        found = self._list("", "--others", "--ignored", "--exclude-standard", "--directory")
        return sorted(found, key=lambda path: (path.endswith("/"), path))

    def _add_repository(self, prefix: str) -> None:
        for line in self._list(prefix, "--stage"):
            details, _, name = line.partition("\t")
            relative = prefix + name
            path = PurePosixPath(_normalize(relative))
            self._paths.update(map(str, (path, *path.parents)))
            if details.startswith(_SUBMODULE_MODE):
                if (self._directory / relative / ".git").exists():
                    self._add_repository(f"{relative}/")
                else:
                    self.empty_submodules.append(relative)

    def _list(self, prefix: str, *options: str) -> list[str]:
        git = shutil.which("git", path=self._environ.get("PATH"))
        if git is None:
            raise invalid(
                "only the files that Git tracks are sent, but Git is not installed: install Git, or add `:ro` to "
                "the mount"
            )
        command = (git, "-C", str(self._directory / prefix), "ls-files", "-z", *options)
        try:
            done = subprocess.run(command, env=self._environ, capture_output=True, timeout=_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise invalid(f"`git ls-files` did not finish within {_TIMEOUT_S:g} s: try again") from error
        if done.returncode:
            cause = done.stderr.decode(errors="replace").strip().partition("\n")[0]
            raise invalid(
                f"cannot list the files that Git tracks ({cause}): check that `git status` works in the mounted "
                "directory"
            )
        return [os.fsdecode(name) for name in done.stdout.split(b"\0") if name]


def _normalize(path: str) -> str:
    """Return a path in Unicode NFC. Git on macOS reports that form, but the file system may not."""
    return unicodedata.normalize("NFC", path)
