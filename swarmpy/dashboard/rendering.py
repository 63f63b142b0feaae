"""Rendering of pages to HTML, and the locations of templates and static files. Templates escape every value."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any, Final

import jinja2
from yarl import URL

from swarmpy.dashboard import formatting
from swarmpy.dashboard.pages import build_page, navigation
from swarmpy.dashboard.pages.base import Page, PageContext
from swarmpy.dashboard.state import ClusterState
from swarmpy.util.clock import wait_with_timeout

TEMPLATE_DIR: Final = Path(__file__).with_name("templates")
STATIC_DIR: Final = Path(__file__).with_name("static")
XTERM_FILE: Final = STATIC_DIR / "vendor" / "xterm.mjs"
"""The xterm.js bundle. It exists only if npm was available when the package was built; see scripts/bundle_xterm.py."""

FIRST_TEMPLATES: Final = ("document.html", "app.html", "ui.html", "parts.html", "overview.html")
"""The templates that are compiled at startup, because compiling them takes longer than serving the first page."""
FIRST_VIEW_WAIT_S: Final = 0.3
"""How long a new page waits for queries. Later results arrive over the WebSocket."""


def _replace_program(program: str, command: str) -> str:
    return program + command.removeprefix("swarmpy") if command.startswith("swarmpy ") else command


class Renderer:
    """Renders the page at a URL from a session's state. It keeps no session data between calls.

    Args:
        name: identifies the cluster in the page's header.
        program: replaces `swarmpy` at the start of the commands that pages show.
        is_shared: whether users sign in and out with tokens of their own.
    """

    def __init__(self, name: str, program: str, *, is_shared: bool = False) -> None:
        self._templates = jinja2.Environment(
            loader=jinja2.FileSystemLoader(TEMPLATE_DIR),
            autoescape=True,
            undefined=jinja2.StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        self._templates.filters.update(formatting.FILTERS, for_cluster=partial(_replace_program, program))
        self._templates.globals.update(
            formatting.GLOBALS, cluster_name=name, has_terminal=XTERM_FILE.exists(), is_shared=is_shared
        )
        for template in FIRST_TEMPLATES:
            self._templates.get_template(template)

    def template(self, name: str, /, **values: Any) -> str:
        return self._templates.get_template(name).render(values)

    def fragment(self, state: ClusterState, url: URL) -> tuple[Page, str]:
        """Return the page and the HTML of its live part, for a WebSocket."""
        view = PageContext(state, url, is_live=True)
        page = build_page(view)
        return page, self._render(state, view, page, page.template)

    async def document(self, state: ClusterState, url: URL) -> tuple[Page, str]:
        """Return the page and its complete HTML document."""
        view = PageContext(state, url)
        page = build_page(view)
        view.issues()  # counted in the sidebar of every page
        if view.is_loading:
            await wait_with_timeout(state.clock, FIRST_VIEW_WAIT_S, self._until_loaded(state, view))
            view = PageContext(state, url)
            page = build_page(view)
        return page, self._render(state, view, page, "document.html")

    async def _until_loaded(self, state: ClusterState, view: PageContext) -> None:
        while view.is_loading:
            await state.next_change().wait()

    def _render(self, state: ClusterState, view: PageContext, page: Page, template: str) -> str:
        return self.template(
            template,
            view=view,
            page=page,
            state=state,
            mirror=view.mirror,
            navigation=navigation(view),
            issue_count=len(view.issues().value or ()),
            **page.values,
        )
