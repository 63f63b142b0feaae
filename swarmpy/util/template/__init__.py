r"""The commonly used subset of Go templates, for `--format` and for placeholders in task specs.

    {{.Name}}: {{json .Labels}}\t{{range .Mounts}}{{.Source}} {{end}}{{if eq .State "running"}}up{{end}}

An unknown field is an error that lists the valid fields, whereas Go would print `<no value>`.
"""

import importlib
from typing import TYPE_CHECKING

from swarmpy.util.template.values import Base64Bytes, LabelPairs, as_json, format_value

if TYPE_CHECKING:
    from swarmpy.util.template.render import Template, TemplateStepBudget, TooManyStepsError, parse

__all__ = [
    "Base64Bytes",
    "LabelPairs",
    "Template",
    "TemplateStepBudget",
    "TooManyStepsError",
    "as_json",
    "format_value",
    "parse",
]


if not TYPE_CHECKING:  # type checkers use the imports above

    def __getattr__(name: str) -> object:
        """Import the parser on first use, since most commands format values without a template."""
        if name in __all__:
            return getattr(importlib.import_module("swarmpy.util.template.render"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
