"""The paths and names in the DESIGN files and in the contributor's guide exist in the source.

A path must be relative to a directory that contains its page, or to one that is named in an enclosing heading or
earlier in the same paragraph, list item or table row. A file of that name somewhere else does not count.
"""

from __future__ import annotations

import ast
import functools
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
PRODUCT = ("swarmpy", "manager", "worker", "proto")
CONTRIBUTOR_PAGES = [ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs/contributing").glob("*.md"))]
PAGES = [*CONTRIBUTOR_PAGES, *sorted(page for top in PRODUCT for page in (ROOT / top).rglob("DESIGN*.md"))]

# Paths that exist only at run time, most of them in a node's state directory. Each covers everything below it.
RUNTIME_PATHS = (
    *("run/", "payloads/", "plugin-volumes/", "port/tcp/", "containerd/root", "containerd/driver"),
    *("dataplane/endpoints.msgpack", "manager/raft-key", "build/durations.txt", "build/qualify/"),
    *("worker/identity.msgpack", "worker/node-key", "worker/routes.msgpack", "worker/tasks/"),
)
# Names that belong to Python, libraries, protocols or examples.
FOREIGN_NAMES = {
    *("AsyncIterable", "Callable", "Collection", "Iterable", "None", "Protocol", "Struct"),
    *("Markup", "raftos", "skipif", "IP_PKTINFO", "SO_REUSEPORT", "SOCK_DESTROY", "Upgrade", "shop_eu_data"),
}

CODE_SUFFIXES = (".py", ".proto", ".lua", ".cfg", ".html")
SOURCE_FILE = re.compile(r"[\w./-]*\w\.(?:py|md|proto|lua|js|sh|yml)")
PATH = re.compile(r"[\w.-]+/[\w./-]*")
NAME = re.compile(r"([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)*)(?:\(.*\))?")
CLASS_NAME = re.compile(r"[A-Z]\w*[a-z]\w*")
DEFINITION = re.compile(r"\n *(?:class|def|async def|message|service|enum|rpc) (\w+)|\n(\w+)(?::| =)")


def without_prose(text: str) -> str:
    """Return source code without its comments and docstrings. Other triple-quoted strings stay."""
    parts = text.split('"""')
    kept = [part for index, part in enumerate(parts) if index % 2 == 0 or parts[index - 1].rstrip(" ")[-1:].strip()]
    return re.sub(r"# .*|// .*", "", "".join(kept))


class Source:
    """The code below some directories, without its comments and docstrings."""

    def __init__(self, *tops: str) -> None:
        paths = (path for top in tops for path in (ROOT / top).rglob("*.*") if path.suffix in CODE_SUFFIXES)
        self._code = {path: without_prose(path.read_text()) for path in paths if path.name != Path(__file__).name}
        self.members = functools.cache(self._members)
        self.text = "\n".join(self._code.values())
        self.words = set(re.findall(r"\w+", " ".join(set(self.text.split()))))
        self.definitions = {keyword or assigned for keyword, assigned in DEFINITION.findall(self.text)}

    def _members(self, name: str) -> set[str]:
        """Return the members of the classes, messages and services called `name`, including inherited ones."""
        found = set()
        for path, code in self._code.items():
            if name not in code:
                continue
            if path.suffix == ".proto":
                for body in re.findall(rf"^(?:message|service) {name} {{(.*?)^}}", code, re.MULTILINE | re.DOTALL):
                    found.update(re.findall(r"(\w+)(?: =|\()", body))
            elif f"class {name}(" in code or f"class {name}:" in code:
                for node in ast.parse(path.read_text()).body:
                    if isinstance(node, ast.ClassDef) and node.name == name:
                        found.update(*(self.members(base) for base in {*map(ast.unparse, node.bases)} - {name}))
                        found.update(defined_names(node))
        return found


def defined_names(scope: ast.ClassDef | ast.Module) -> Iterator[str]:
    """Yield what the scope defines directly, and the attributes that its methods assign."""
    for statement in scope.body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield statement.name
        elif isinstance(statement, ast.Assign):
            yield from map(ast.unparse, statement.targets)
        elif isinstance(statement, ast.AnnAssign):
            yield ast.unparse(statement.target)
    yield from (n.attr for n in ast.walk(scope) if isinstance(n, ast.Attribute) and isinstance(n.ctx, ast.Store))


@functools.cache
def source_for(*, with_tests: bool) -> Source:
    return Source(*PRODUCT, "scripts", "tests") if with_tests else Source(*PRODUCT)


def resolve(path: str, bases: list[Path]) -> Path | None:
    """Return the path below the first base that has it. A directory with only stale bytecode does not count."""
    for base in bases:
        found = Path(os.path.normpath(base / path))
        if found.is_file() or (found.is_dir() and any(entry.name != "__pycache__" for entry in found.iterdir())):
            return found
    return None


def module_has(module: Path, names: list[str]) -> bool:
    """Return whether the names lead from a package to one of its modules, or to a definition in one."""
    while names and (resolve(names[0], [module]) or resolve(f"{names[0]}.py", [module])):
        module, names = module / names[0], names[1:]
    file = module / "__init__.py" if module.is_dir() else module.with_suffix(".py")
    return not names or (file.exists() and names[0] in defined_names(ast.parse(file.read_text())))


def name_exists(name: str, bases: list[Path], source: Source) -> bool:
    first, *rest = name.split(".")
    if CLASS_NAME.fullmatch(first):
        return (
            first in source.definitions and (not rest or rest[0] in source.members(first)) and {*rest} <= source.words
        )
    packages = [base / first for base in bases if (base / first / "__init__.py").exists()]
    if rest and packages:
        return any(module_has(package, rest) for package in packages) or f'"{name}"' in source.text
    return {first, *rest} <= source.words


def names_in_python_block(block: str) -> Iterator[str]:
    """Yield the classes that a sketch of an interface mentions, and `Class.method` for each of its methods."""
    owner = ""
    for line in block.splitlines():
        code = line.partition("#")[0]
        yield from CLASS_NAME.findall(" ".join(re.findall(r"\b[A-Z]\w+", code)))
        if found := re.match(r"class (\w+)", code):
            owner = f"{found[1]}."
        elif found := re.match(r"( *)(?:async )?def (\w+)", code):
            yield f"{owner if found[1] else ''}{found[2]}"


def passages(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the heading level (0 for other text) and the names of each heading, paragraph, item, row and code block."""
    for index, part in enumerate(re.split(r"^ *```", text, flags=re.MULTILINE)):
        if index % 2:
            yield 0, list(names_in_python_block(part)) if part.startswith("python") else SOURCE_FILE.findall(part)
            continue
        for passage in re.split(r"\n(?=\n|#|\||[-*] |\d+\. )", part):
            yield len(passage) - len(passage.lstrip("#")), re.findall(r"`([^`]*)`", passage)


def missing_names(page: Path, text: str, source: Source) -> list[str]:
    missing = []
    headings: dict[int, list[Path]] = {0: [base for base in page.parents if base.is_relative_to(ROOT)]}
    for level, spans in passages(text):
        headings = {outer: bases for outer, bases in headings.items() if not level or outer < level}
        bases = headings[max(headings)]
        for span in spans:
            if SOURCE_FILE.fullmatch(span) or PATH.fullmatch(span):
                if found := resolve(span, bases):
                    bases = [found if found.is_dir() else found.parent, *bases]
                elif span.endswith(".py") or not span.startswith(RUNTIME_PATHS):
                    missing.append(span)
            elif (
                (name := NAME.fullmatch(span)) and span not in FOREIGN_NAMES and not name_exists(name[1], bases, source)
            ):
                missing.append(span)
        if level:
            headings[level] = bases
    return missing


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_paths_and_names_exist(page):
    assert missing_names(page, page.read_text(), source_for(with_tests=page in CONTRIBUTOR_PAGES)) == []


@pytest.mark.parametrize(
    ("text", "missing"),
    [
        ("`store/tables.py`, `worker/DESIGN.md`, `Store.update`, `TASKS`, `manager.store.tables.TASKS`", []),
        ("## Store (`store/`)\n\n### Tables\n\n`tables.py`", []),
        ("## Store (`store/`)\n\n## Other\n\n`tables.py`", ["tables.py"]),
        ("- `store/` has `tables.py`\n- `codec.py`", ["codec.py"]),
        ("`Store.get_cluster_id`, `NoStore`, `NO_TABLE`", ["Store.get_cluster_id", "NoStore", "NO_TABLE"]),
        ("`manager.store.runtime`, `store/local`", ["manager.store.runtime", "store/local"]),
        ("```python\nclass Store:\n    def take(self) -> NoView\n```", ["NoView", "Store.take"]),
    ],
)
def test_stale_names_are_found(text, missing):
    assert missing_names(ROOT / "manager/DESIGN.md", text, source_for(with_tests=False)) == missing
