"""Deploys of Compose files, for Python programs and for the CLI. It prints nothing, and reports to a listener.

    await deploy_stack(client, DeployOptions("shop", Path("/srv/shop"), os.environ))

DESIGN.md has the steps of a deploy. Only the names in `__all__` are public.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from swarmpy.deploy.entry import deploy_stack
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.deploy.outcome import DeploySummary
    from swarmpy.deploy.request import DeployOptions

__all__ = ["DeployListener", "DeployOptions", "DeploySummary", "deploy_stack"]

_MODULES: Final = {
    "DeployListener": "listener",
    "DeployOptions": "request",
    "DeploySummary": "outcome",
    "deploy_stack": "entry",
}

if not TYPE_CHECKING:  # type checkers use the imports above

    def __getattr__(name: str) -> object:
        """Import a public name on first use, so that `swarmpy --help` does not load the whole package."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
