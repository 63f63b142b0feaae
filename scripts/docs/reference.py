"""Writes the generated pages of the manual (`make reference`)."""

from __future__ import annotations

from typing import Final

from scripts.docs import client_api, commands, issues, limits
from scripts.docs.site import ROOT

PAGES: Final = {
    "docs/reference/commands.md": commands.render,
    "docs/reference/client-api.md": client_api.render,
    "docs/reference/issues.md": issues.render,
    "docs/reference/limits.md": limits.render,
}

if __name__ == "__main__":
    for path, render in PAGES.items():
        (ROOT / path).write_text(render())
