"""The manual's generated pages, navigation and conversion for the website."""

from __future__ import annotations

import posixpath
import re

import pytest

from scripts.docs import reference, site
from swarmpy.daemon.node_file import parse_node_file
from swarmpy.errors import SwarmError
from swarmpy.registry.settings import KEYS as REGISTRY_KEYS
from tests.support.pages import pages

PAGES = [page.removeprefix("docs/") for page in pages() if page not in ("README.md", site.HOME)]
REFERENCE_INDEX = "reference/index.md"


@pytest.mark.parametrize("path", reference.PAGES)
def test_generated_page_is_current(path):
    is_current = (site.ROOT / path).read_text() == reference.PAGES[path]()
    assert is_current, f"{path} is out of date: run `make reference`"


def listed_in(index, marker):
    """Return the headings and the pages whose lines start with `marker`, in order, with paths relative to docs/."""
    text = (site.ROOT / "docs" / index).read_text()
    entries = re.findall(rf"^(?:###? (.+)|{re.escape(marker)} \[.*?\]\((.*?)\))", text, re.MULTILINE)
    return [heading or posixpath.normpath(posixpath.join(posixpath.dirname(index), page)) for heading, page in entries]


def test_home_page_links_to_the_reference():
    assert f"]({REFERENCE_INDEX})" in (site.ROOT / site.HOME).read_text()


def test_indexes_list_and_group_the_pages_as_the_navigation_does():
    navigation = (site.ROOT / "mkdocs.yml").read_text().partition("  - Project:")[0]
    entries = [
        group or page for group, page in re.findall(r"^ +- (?:(\w[\w ]*):|(\S+\.md))$", navigation, re.MULTILINE)
    ]
    assert entries == [*listed_in("index.md", "|"), "Reference", REFERENCE_INDEX, *listed_in(REFERENCE_INDEX, "-")]


def test_navigation_lists_every_page():
    navigation = (site.ROOT / "mkdocs.yml").read_text()
    assert [page for page in PAGES if f" {page}\n" not in navigation] == []


def test_staging_follows_and_adjusts_links_that_leave_docs(tmp_path):
    root, staging = tmp_path / "root", tmp_path / "staging"
    (root / "docs").mkdir(parents=True)
    (root / "docs/index.md").write_text("[a](../NEWS.md#x) [b](https://example.org/) [c](#y)\n")
    (root / "NEWS.md").write_text("[a](README.md) [b](docs/index.md#y) [c](stack.yaml)\n")
    (root / "stack.yaml").write_text("services: {}\n")
    (root / "UNLINKED.md").write_text("")
    site.stage(root, staging)
    assert {str(path.relative_to(staging)): path.read_text() for path in staging.rglob("*.*")} == {
        "index.md": "[a](project/NEWS.md#x) [b](https://example.org/) [c](#y)\n",
        "project/NEWS.md": "[a](../index.md) [b](../index.md#y) [c](stack.yaml)\n",
        "project/stack.yaml": "services: {}\n",
    }


def test_generator_is_configured_inside_the_build_directory(tmp_path):
    (tmp_path / "build").mkdir()
    (tmp_path / "mkdocs.yml").write_text("docs_dir: build/manual\nsite_dir: build/site\n")
    config = site.write_config(tmp_path)
    assert config.parent == tmp_path / "build"
    assert config.read_text() == "docs_dir: manual\nsite_dir: site\n"


def test_list_content_is_indented_by_four_spaces_but_code_is_unchanged():
    text = "1. a\n\n   ```yaml\n   - b\n     c\n   ```\n- d\n  - e\n    f\n\n```\n- g\n  h\n```\n"
    expected = "1. a\n\n    ```yaml\n    - b\n      c\n    ```\n- d\n    - e\n        f\n\n```\n- g\n  h\n```\n"
    assert site.reindent(text) == expected


def test_pipes_are_unescaped_only_in_code_spans_of_tables():
    assert site.unescape_pipes("| `a\\|b` | c\\|d |\n`e\\|f`\n") == "| `a|b` | c\\|d |\n`e\\|f`\n"


def valid_names(text):
    """Return the names that the node.toml parser suggests when it rejects an unknown one."""
    with pytest.raises(SwarmError) as raised:
        parse_node_file(text)
    return set(re.split("keys are |sections ", raised.value.message)[1].split(", "))


def test_node_toml_reference_lists_exactly_the_valid_keys():
    valid = {
        section: valid_names(f"[{section}]\nunknown = 1")
        for section in valid_names("[unknown]") - {"registry", "resources"}
    }
    valid["docker"] |= valid_names("[[docker.sockets]]\nunknown = 1")
    valid |= {"registry": set(REGISTRY_KEYS), "resources": set()}
    documented = {}
    for section in (site.ROOT / "docs/reference/node-toml.md").read_text().split("\n## ")[1:]:
        first_cells = " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE))
        documented[section.split()[0]] = set(re.findall("`(.*?)`", first_cells))
    assert documented == valid
