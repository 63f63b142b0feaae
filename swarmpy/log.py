"""Structured logging to stderr, one line per event, for all processes that may import third-party libraries.

The output is human-readable on a terminal and JSON otherwise, so that a journal can be searched.
"""

from __future__ import annotations

import logging
import sys

import structlog

from swarmpy.linux.journal import is_stderr_journal, with_priority


def configure(process: str, *, level: str = "info", json: bool | None = None) -> None:
    """Set up structlog for this process.

    Args:
        process: the process's name, in every line ("manager", "worker", "dataplane").
        level: the lowest level written ("debug", "info", "warning", "error").
        json: write JSON; None decides by whether standard error is a terminal.
    """
    as_json = not sys.stderr.isatty() if json is None else json
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer() if as_json else structlog.dev.ConsoleRenderer(colors=False)
    )

    def render_for_journal(logger: object, method: str, event: structlog.typing.EventDict) -> str:
        event_level = event["level"]
        return with_priority(str(renderer(logger, method, event)), event_level)

    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            render_for_journal if is_stderr_journal() else renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelNamesMapping()[level.upper()]),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
        cache_logger_on_first_use=True,
    )
    structlog.contextvars.bind_contextvars(process=process)
