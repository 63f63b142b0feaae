"""Differential test: `docker cp` and `swarmpy cp` on a node write exactly where `docker cp` on dockerd does."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from tests.support.two_engines import Engine, engines

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("dockerd", "docker")]

CASES = (
    ("dir/./", "new"),
    ("dir/.", "new/"),
    ("dir", "to_dir"),
    ("to_dir/", "new"),
    ("to_deep/../file", "new"),
    ("file", "to_file"),
    ("file", "dangling"),
    ("file/", "new"),
    ("file", "new/."),
    ("file", "dir/file/"),
    ("over/.", "."),
)
"""Source and target, tried in both directions, each in a tree as `plant` makes it."""


def plant(root: Path, text: str) -> None:
    for name in ("file", "dir/file", "dir/deep/file", "over/to_dir/extra"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text} {name}")
    for name, target in {"to_dir": "dir", "to_deep": "dir/deep", "to_file": "dir/file", "dangling": "gone"}.items():
        (root / name).symlink_to(target)


def tree(root: Path) -> dict[str, str]:
    def describe(path: Path) -> str:
        return f"-> {path.readlink()}" if path.is_symlink() else path.read_text() if path.is_file() else "directory"

    paths = (Path(parent, name) for parent, directories, files in os.walk(root) for name in (*directories, *files))
    return {str(path.relative_to(root)): describe(path) for path in paths}


async def copy_all(engine: Engine, root: Path, *, own_cli: bool = False) -> dict[str, object]:
    """Return the status of each copy, and what it has changed on either side."""
    await asyncio.to_thread(root.mkdir)
    name, results = root.name, {}
    assert (await engine.run(f"create --name {name} -v {root}:/w box true")).status == 0
    for number, (source, target) in enumerate(CASES):
        for way in ("in", "out"):
            case = root / f"{way}{number}"
            plant(case / "host", "host")
            plant(case / "container", "container")
            before, sides = tree(case), [f"{case}/host", f"{name}:/w/{case.name}/container"]
            origin, destination = sides if way == "in" else reversed(sides)
            words = ("cp", f"{origin}/{source}", f"{destination}/{target}")
            done = await (engine.node.cli(*words, check=False) if own_cli else engine.run(" ".join(words)))
            results[f"{way}: {source} {target}"] = (
                bool(done.status),
                sorted(tree(case).items() ^ before.items()),
            )
    return results


async def test_files_go_where_docker_puts_them(tmp_path: Path) -> None:
    async with engines(tmp_path) as (docker, ours):
        expected, by_api, by_cli = await asyncio.gather(
            copy_all(docker, tmp_path / "docker"),
            copy_all(ours, tmp_path / "api"),
            copy_all(ours, tmp_path / "cli", own_cli=True),
        )
        assert by_api == expected
        assert by_cli == expected
