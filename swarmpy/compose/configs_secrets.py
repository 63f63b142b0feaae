"""Secrets and configs in a Compose file: top-level declarations and per-service references.

Their files are read, and their commands run, only for a deploy or plan, so a stack file can be validated without its
secrets.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics, did_you_mean
from swarmpy.compose.files.paths import COMMAND_DIRECTORY_KEY, COMMAND_KEY
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.errors import Problem, SwarmError, invalid
from swarmpy.model.spec.config import MAX_CONFIG_BYTES, ConfigSpec
from swarmpy.model.spec.secret import MAX_SECRET_BYTES, SecretSpec
from swarmpy.model.spec.secret_variables import secret_variables, variable_value
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, ServiceSpec
from swarmpy.model.validate import validate_config_spec, validate_secret_spec
from swarmpy.model.validate.route_options import page_problem
from swarmpy.parsing.data import read_data_file
from swarmpy.parsing.file_references import build_file_reference, parse_mode

Keys = dict[str, YamlNode]

_SOURCES: Final = ("file", "content", "environment")
_SHELL_OPERATORS: Final = frozenset({"|", "||", "&&", ";", "<", ">", "2>&1", "2>/dev/null"})
_DECIMAL: Final = re.compile(r"(?!500)[4-7][04-7]{2}", re.ASCII)
"""Matches a file mode that was meant as octal but lacks the leading zero, such as 644.

Other numbers are read as decimal, because `docker stack config` writes 256 for 0400.
"""


@dataclass(frozen=True)
class StackConfigOrSecretKind:
    """The differences between secrets and configs: name, spec type, validator, size limit and source keys."""

    noun: str
    spec: Callable[..., Any]
    problems: Callable[[Any], list[Problem]]
    max_bytes: int
    sources: tuple[str, ...] = _SOURCES

    @property
    def key(self) -> str:
        """The Compose key, which is also the `ContainerSpec` field name."""
        return f"{self.noun}s"


SECRET: Final = StackConfigOrSecretKind(
    "secret", SecretSpec, validate_secret_spec, MAX_SECRET_BYTES, (*_SOURCES, COMMAND_KEY)
)
CONFIG: Final = StackConfigOrSecretKind("config", ConfigSpec, validate_config_spec, MAX_CONFIG_BYTES)
DATA_KINDS: Final = (SECRET, CONFIG)


class SecretCommand(NamedTuple):
    """A command that prints a secret, and the directory in which it runs."""

    arguments: tuple[str, ...]
    directory: Path


@dataclass(frozen=True)
class StackConfigOrSecret:
    """A secret or config declared in a stack. `spec` excludes the data, and is None for an external declaration.

    `path` and `node` locate the declaration. The data is in `text` or `file`, and is left out of the repr.
    With a `command`, the caller runs it and sets `text`.

    The files of a bind mount can be uploaded as an archive, which is split over secrets. For such a secret, `archive`
    describes the upload, and `stored_payload` identifies a version in the swarm that already has the same data, if any.
    """

    kind: StackConfigOrSecretKind
    name: str
    path: str
    node: YamlNode
    spec: Any = None
    text: str = field(default="", repr=False)
    file: Path | None = None
    archive: str = ""
    stored_payload: str = ""
    command: SecretCommand | None = None


def parse_data_declarations(
    document: YamlNode,
    kind: StackConfigOrSecretKind,
    stack: str,
    directory: Path,
    environ: Mapping[str, str],
    diagnostics: StackDiagnostics,
) -> dict[str, StackConfigOrSecret]:
    """Parse a document's top-level secrets or configs, keyed by their names in the file.

    Args:
        directory: the base directory for relative paths.
        environ: supplies the data for the `environment` key.
    """
    node = document.mapping.get(kind.key)
    found = {}
    for short, child in (node.mapping if node is not None else {}).items():
        found[short] = _parse_declaration(short, child, kind, stack, directory, environ, diagnostics)
    return found


def _parse_declaration(
    short: str,
    node: YamlNode,
    kind: StackConfigOrSecretKind,
    stack: str,
    directory: Path,
    environ: Mapping[str, str],
    diagnostics: StackDiagnostics,
) -> StackConfigOrSecret:
    keys, path = node.mapping, f"{kind.key}.{short}"
    external = diagnostics.read(keys, "external", path, values.external)
    given = diagnostics.read(keys, "name", path, values.text)
    if external is not None:
        for name in sorted({*kind.sources, "labels", "template_driver"} & set(keys)):
            diagnostics.warn(
                keys[name], f"{path}.{name}", f"is ignored: the {kind.noun} is external and already exists"
            )
        return StackConfigOrSecret(kind, external or given or short, path, node)
    labels = diagnostics.read(keys, "labels", path, values.labels) or {}
    spec = kind.spec(
        name=given or f"{stack}_{short}",
        labels={**labels, STACK_LABEL: stack},
        template_driver=diagnostics.read(keys, "template_driver", path, values.text) or "",
    )
    for problem in kind.problems(spec):
        if problem.path != "data":  # the data is not loaded yet
            diagnostics.error(node_at(node, problem.path), f"{path}.{problem.path}", problem.message)
    sources = [name for name in kind.sources if name in keys]
    if len(sources) != 1 and "driver" not in keys:
        diagnostics.error(node, path, f"needs one of {', '.join(kind.sources)}, or external: true")
    file = diagnostics.read(keys, "file", path, values.text)
    variable = diagnostics.read(keys, "environment", path, values.text)
    if variable and variable not in environ:
        diagnostics.error(keys["environment"], f"{path}.environment", f"the variable {variable} is not set")
    text = environ.get(variable, "") if variable else diagnostics.read(keys, "content", path, values.text) or ""
    file_path = directory / values.expand_home(file) if file else None
    command = None
    if COMMAND_KEY in sources and (arguments := diagnostics.read(keys, COMMAND_KEY, path, _parse_command)):
        own_directory = diagnostics.read(keys, COMMAND_DIRECTORY_KEY, path, values.text)
        command = SecretCommand(arguments, directory / (own_directory or ""))
    return StackConfigOrSecret(kind, spec.name, path, node, spec, text, file_path, command=command)


def _parse_command(node: YamlNode) -> tuple[str, ...]:
    arguments = values.command(node)
    if not arguments or not arguments[0] or any("\0" in argument for argument in arguments):
        raise invalid("is not a command: name a program that prints the secret, and its arguments")
    if isinstance(node.value, str) and (operators := sorted(_SHELL_OPERATORS.intersection(arguments))):
        raise invalid(f'runs without a shell, so "{operators[0]}" would be an argument: write [sh, -c, "COMMAND"]')
    return arguments


def parse_file_references(
    keys: Keys,
    path: str,
    kind: StackConfigOrSecretKind,
    declared: Mapping[str, StackConfigOrSecret],
    diagnostics: StackDiagnostics,
) -> tuple[FileReference, ...] | None:
    """Parse a service's secret or config references. Return None if it has none."""
    found = []
    for key, reference in diagnostics.read_each(keys, kind.key, path, _parse_reference):
        item = node_at(YamlNode(keys, keys[kind.key].location), key)
        short = reference.source
        if short not in declared:
            message = f'the {kind.noun} "{short}" is not declared: add it to the top-level {kind.key}'
            message += did_you_mean(short, declared)
            diagnostics.error(item, f"{path}.{key}", message)
            continue
        if isinstance(item.value, dict) and "mode" in item.value:
            _warn_decimal_mode(item.value["mode"], f"{path}.{key}.mode", reference.mode, diagnostics)
        # The default target is the name in the Compose file, without the stack prefix.
        found.append(msgspec.structs.replace(reference, source=declared[short].name, target=reference.target or short))
    return tuple(found) or None


def _parse_reference(node: YamlNode) -> FileReference:
    """Parse a secret or config reference in short or long syntax."""
    if not isinstance(node.value, dict):
        return FileReference(source=values.text(node))
    keys = node.mapping
    if "source" not in keys:
        raise invalid("has no source: name the secret or config to mount")
    given: dict[str, Any] = {n: values.text(keys[n]) for n in ("source", "target", "uid", "gid") if n in keys}
    if "mode" in keys:
        given["mode"] = _parse_mode(keys["mode"])
    return build_file_reference(given)


def _parse_mode(node: YamlNode) -> int:
    """Parse a file mode. As in Docker, a string or a leading 0 means octal; other numbers are masked to nine bits."""
    text = values.text(node)
    if isinstance(node.value, int) and (text == "0" or not text.startswith("0")):
        return node.value & 0o777
    return parse_mode(text if text.startswith("0") else f"0{text}")


def _warn_decimal_mode(node: YamlNode, path: str, mode: int, diagnostics: StackDiagnostics) -> None:
    text = values.text(node)
    if isinstance(node.value, int) and _DECIMAL.fullmatch(text):
        diagnostics.warn(node, path, f"is {text}, a decimal number, so the mode is 0{mode:o}: use 0{text} for octal")


def used_data(specs: Collection[ServiceSpec]) -> set[tuple[str, str]]:
    """Return the secrets and configs that services use, as pairs such as `("secrets", "shop_key")`."""
    containers = [spec.task.container for spec in specs]
    used = {("secrets", secret.source) for container in containers for secret in container.secrets}
    used |= {("secrets", name) for spec in specs for route in spec.routes for name in route.secret_names}
    used |= {("configs", name) for spec in specs for route in spec.routes for name in route.config_names}
    return used | {("configs", config.source) for container in containers for config in container.configs}


def load_data(data: Sequence[StackConfigOrSecret], specs: Collection[ServiceSpec] = ()) -> list[StackConfigOrSecret]:
    """Return the secrets and configs with their data loaded and validated.

    A secret that `specs` use as an environment variable is also checked to be a valid variable value, and a
    config that their routes show to be a valid page. Equal declarations of one name count once.

    Raises:
        SwarmError: INVALID_ARGUMENT, listing every error with its file and line.
    """
    diagnostics = StackDiagnostics()
    variables = {
        reference.source: reference for spec in specs for reference in secret_variables(spec.task.container).values()
    }
    pages = {name for spec in specs for route in spec.routes for name in route.config_names}
    found, named = [], dict[tuple[str, str], StackConfigOrSecret]()
    for declared in data:
        if declared.spec is None:
            found.append(declared)
            continue
        key = next((key for key in declared.kind.sources if key in declared.node.mapping), "")
        try:
            text = declared.text.encode(errors="surrogateescape")
            content = text if declared.file is None else read_data_file(declared.file, declared.kind.max_bytes)
            if declared.kind is SECRET and declared.name in variables:
                variable_value(variables[declared.name], content)
            if declared.kind is not SECRET and declared.name in pages and (unfit := page_problem(content)):
                raise invalid(unfit)
        except SwarmError as error:
            diagnostics.error(node_at(declared.node, key), f"{declared.path}.{key}", error.message)
            continue
        spec = msgspec.structs.replace(declared.spec, data=content)
        for problem in declared.kind.problems(spec):
            diagnostics.error(node_at(declared.node, key), declared.path, str(problem))
        loaded = replace(declared, spec=spec)
        if (first := named.setdefault((declared.kind.noun, spec.name.casefold()), loaded)) is loaded:
            found.append(loaded)
        elif first.spec != spec:
            diagnostics.error(declared.node, declared.path, f"has the name of {first.path}, but differs: rename one")
    diagnostics.raise_if_any()
    return found
