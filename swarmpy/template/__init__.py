r"""Go's templates, for `--format` and for what tasks are told: as much of the language as people write. Pure.

    {{.Name}}: {{json .Labels}}\t{{range .Mounts}}{{.Source}} {{end}}{{if eq .State "running"}}up{{end}}

An unknown field is an error that names the known ones, where Go would print `<no value>`.
"""

from swarmpy.template.render import Steps, Template, TooManyStepsError, parse
from swarmpy.template.values import Octets, Pairs, as_json, text_of

__all__ = ["Octets", "Pairs", "Steps", "Template", "TooManyStepsError", "as_json", "parse", "text_of"]
