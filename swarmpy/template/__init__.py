r"""The commonly used subset of Go templates, for `--format` and for placeholders in task specs.

    {{.Name}}: {{json .Labels}}\t{{range .Mounts}}{{.Source}} {{end}}{{if eq .State "running"}}up{{end}}

An unknown field is an error that lists the valid fields, whereas Go would print `<no value>`.
"""

from swarmpy.template.render import Steps, Template, TooManyStepsError, parse
from swarmpy.template.values import Octets, Pairs, as_json, text_of

__all__ = ["Octets", "Pairs", "Steps", "Template", "TooManyStepsError", "as_json", "parse", "text_of"]
