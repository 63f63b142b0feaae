"""Session callbacks for the partial workers of tests and benchmarks."""

from __future__ import annotations

from dataclasses import fields
from typing import Final

from swarmpy.worker.session.local_node import SessionCallbacks

IGNORE_NODE_UPDATES: Final = SessionCallbacks(**{field.name: lambda *_: None for field in fields(SessionCallbacks)})
