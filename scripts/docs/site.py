"""Builds the manual as a website in build/site (`make docs`).

The pages link to files outside docs/, such as the changelog, so that the links work in the repository. The site
generator reads a single directory, so this script first copies the pages and everything they link to into
build/manual, and adapts their links and syntax.
"""

from __future__ import annotations

import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
STAGING: Final = ROOT / "build" / "manual"  # `docs_dir` in mkdocs.yml
HOME: Final = "docs/index.md"
_RELATIVE_LINK: Final = re.compile(r"(?<=\]\()[^)\s#:]+(?=[#)])")
_LIST_MARKER: Final = re.compile(r" *(?:[-*]|\d+\.) ")


def site_path(path: str) -> str:
    """Return the path in the site of a file in the repository. The home page replaces the README."""
    if path == "README.md":
        path = HOME
    return path.removeprefix("docs/") if path.startswith("docs/") else f"project/{path}"


def relink(page: str, text: str) -> tuple[str, set[str]]:
    """Return a page's text with links that work in the site, and the repository paths that it links to."""
    targets: set[str] = set()

    def replace(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page), link[0]))
        targets.add(target)
        return posixpath.relpath(site_path(target), posixpath.dirname(site_path(page)) or ".")

    return _RELATIVE_LINK.sub(replace, text), targets


def reindent(text: str) -> str:
    """Indent the content of list items by four spaces per level.

    GitHub aligns the content with the item's text, but Python-Markdown, which renders the site, requires four spaces.
    """
    lines: list[str] = []
    open_items: list[int] = []  # the column at which each enclosing item's text starts
    in_code = False
    for line in text.splitlines():
        content = line.lstrip(" ")
        indent = len(line) - len(content)
        if content and not in_code:
            open_items = [column for column in open_items if column <= indent]
        lines.append("    " * len(open_items) + line[open_items[-1] :] if open_items and content else line)
        if content.startswith("```"):
            in_code = not in_code
        elif not in_code and (marker := _LIST_MARKER.match(line)):
            open_items.append(marker.end())
    return "\n".join(lines) + "\n"


def unescape_pipes(text: str) -> str:
    """Unescape `|` in the code spans of tables: GitHub requires the backslash, but Python-Markdown would show it."""

    def unescape_row(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]*`", lambda span: span[0].replace("\\|", "|"), row[0])

    return re.sub(r"^ *\|.*", unescape_row, text, flags=re.MULTILINE)


def stage(root: Path, staging: Path) -> None:
    """Copy docs/ to `staging`, along with every file that is reachable from it by links."""
    pending = {path.relative_to(root).as_posix() for path in (root / "docs").rglob("*") if path.is_file()}
    done = {"README.md"}
    while pending:
        path = pending.pop()
        done.add(path)
        copy = staging / site_path(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.endswith(".md"):
            text, targets = relink(path, (root / path).read_text())
            copy.write_text(unescape_pipes(reindent(text)))
            pending |= {target for target in targets - done if (root / target).is_file()}  # the build reports others
        else:
            shutil.copyfile(root / path, copy)


def write_config(root: Path) -> Path:
    """Write a copy of mkdocs.yml to build/, and return its path.

    Zensical deletes the directory .cache beside its configuration. The repository's .cache must survive: it holds the
    image layers of `make apps` and `make trial`, which take minutes to build.
    """
    config = root / "build" / "mkdocs.yml"
    config.write_text(re.sub(r"(?m)^(docs_dir|site_dir): build/", r"\1: ", (root / "mkdocs.yml").read_text()))
    return config


def main() -> int:
    if STAGING.exists():
        shutil.rmtree(STAGING)
    stage(ROOT, STAGING)
    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict"]
    build = subprocess.run(command, cwd=write_config(ROOT).parent, check=False)
    if build.returncode == 0:
        print("To read the manual, run: python3 -m http.server --bind 127.0.0.1 --directory build/site")
    return build.returncode


if __name__ == "__main__":
    sys.exit(main())
