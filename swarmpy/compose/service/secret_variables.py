"""`secret://NAME` in a service's `environment`.

Such a value refers to a secret only if it is written literally in a stack file. Otherwise, whoever controls a shell
variable or an env file could put any of the stack's secrets into a variable that the application displays.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.configs_secrets import StackConfigOrSecret
from swarmpy.compose.diagnostics import StackDiagnostics, did_you_mean
from swarmpy.compose.files.merge import as_pairs
from swarmpy.compose.files.tree import YamlNode
from swarmpy.errors import SwarmError
from swarmpy.model.spec.secret_variables import REFERENCE, REFERENCE_PREFIX, reference_texts, variable_reference
from swarmpy.model.spec.service_spec import ContainerSpec

Keys = dict[str, YamlNode]

_TEXT_MAY_BE_IN_USE: Final = (
    "If this was deployed before, a database may have that text as its password: change it there"
)


def written_references(keys: Keys) -> dict[str, str]:
    """Return the NAME of each `secret://NAME` that is written in a service's `environment`, by variable."""
    nodes = _environment(keys).items()
    return reference_texts(f"{variable}={node.value}" for variable, node in nodes if not node.is_interpolated)


def with_secret_variables(
    container: ContainerSpec,
    keys: Keys,
    path: str,
    declared: Mapping[str, StackConfigOrSecret],
    source_keys: dict[str, str],
    diagnostics: StackDiagnostics,
) -> ContainerSpec:
    """Replace environment variables whose value is `secret://NAME` with references to the declared secret NAME.

    A value that was meant as a reference is refused if it would stay text, since that is a guessable password.
    """
    nodes, written = _environment(keys), written_references(keys)
    secrets, replaced = list(container.secrets), set[str]()
    for variable, short in reference_texts(container.env).items():
        key = f"environment.{variable}" if variable in nodes else "env_file"
        node, text = nodes.get(variable) or keys[key], f"{REFERENCE_PREFIX}{short}"
        if variable in written and short in declared:
            try:
                secrets.append(variable_reference(declared[short].name, variable))
            except SwarmError as error:
                diagnostics.error(node, f"{path}.{key}", error.message)
                continue
            source_keys[f"task.container.secrets[{len(secrets) - 1}]"] = key
            replaced.add(f"{variable}={text}")
        elif variable in written:
            fix = f": add it to the top-level secrets, or write ${{{variable}:-{text}}} to pass that text."
            message = f'no secret "{short}" is declared{did_you_mean(short, declared) or fix}'
            diagnostics.error(node, f"{path}.{key}", f"{message} {_TEXT_MAY_BE_IN_USE}")
        elif short in declared or variable not in nodes:
            origin = "another variable" if variable in nodes else "an env file"
            fix = f"write `{variable}: {text}` in environment"
            if short not in declared:
                fix += f", and declare the secret; or `{variable}: ${{{variable}:-{text}}}` there to pass that text"
            message = f"{variable} would get the text {text} from {origin}, not the secret: {fix}."
            diagnostics.error(node, f"{path}.{key}", f"{message} {_TEXT_MAY_BE_IN_USE}")
    for variable, _, text in (entry.partition("=") for entry in container.env):
        if inner := [name for name in REFERENCE.findall(text) if name in declared and not REFERENCE.fullmatch(text)]:
            key = f"environment.{variable}" if variable in nodes else "env_file"
            fix = "a reference must be the whole value, so put all of it into the secret"
            message = f"{variable} would keep {REFERENCE_PREFIX}{inner[0]} as text: {fix}. {_TEXT_MAY_BE_IN_USE}"
            diagnostics.error(nodes.get(variable) or keys[key], f"{path}.{key}", message)
    return replace(
        container, env=tuple(entry for entry in container.env if entry not in replaced), secrets=tuple(secrets)
    )


def _environment(keys: Keys) -> Keys:
    """Return the values in `environment`, in either syntax. The parser of that key reports malformed entries."""
    node = keys.get("environment")
    if node is not None and isinstance(node.value, list):
        node = as_pairs(YamlNode([item for item in node.value if isinstance(item.value, str)], node.location))
    return node.value if node is not None and isinstance(node.value, dict) else {}
