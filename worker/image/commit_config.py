"""Image config for `commit`: the base image's config, merged with container settings and requested changes. Pure.

As in Docker's `commit`, `--change` accepts the Dockerfile instructions that affect how an image runs.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from swarmpy.docker_json.fragments import HEALTHCHECK_OPTIONS, healthcheck_document, to_nanoseconds
from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.util.units import is_whole_number, parse_duration_s

Document = dict[str, Any]
MAX_CHANGE_CHARACTERS: Final = 32 * 1024
_UNEXPANDED_INSTRUCTIONS: Final = ("CMD", "ENTRYPOINT", "HEALTHCHECK")
"""Instructions whose variables are not expanded here, but left to the shell, if there is one."""
_VARIABLE: Final = re.compile(r"\\.|\$(?:(\w+)|\{(\w+)\})")
"""Matches a variable reference, or a backslash-escaped character so that it is skipped."""
_SEGMENT: Final = re.compile(r"""'[^']*'|(?:"(?:\\.|[^"\\])*(?:"|\\?\Z)|\\.|[^'"\\])+""", re.DOTALL)
"""Matches a single-quoted string, in which variables are not expanded, or the text between two such strings."""
_PLACEHOLDER: Final = re.compile("\0(\\w+)\0")
_HEALTHCHECK_FIELDS: Final = {option: name for name, option in HEALTHCHECK_OPTIONS.items()}
_BUILD_ONLY_FIELDS: Final = ("container", "container_config", "id", "parent")
"""Fields in which older Docker versions describe the build container. They do not apply to a derived image."""


@dataclass(frozen=True, slots=True)
class CommitSettings:
    """The inputs for the config of a committed image.

    Args:
        container: the container's spec.
        command: the command it ran, for the image history.
        changes: Dockerfile instructions such as `CMD ["httpd", "-f"]`.
        created: an RFC 3339 timestamp.
        ports: its published ports, such as `80/tcp`.
    """

    container: ContainerSpec
    command: Sequence[str] = ()
    changes: Sequence[str] = ()
    author: str = ""
    message: str = ""
    created: str = ""
    ports: Sequence[str] = ()


def build_commit_config(raw: bytes, diff_id: str, settings: CommitSettings) -> bytes:
    """Return the base image's config with `settings` applied and one layer added.

    Args:
        raw: the base image's config, already validated.
        diff_id: the digest of the new layer, uncompressed.

    Raises:
        SwarmError: INVALID_ARGUMENT if a change cannot be parsed.
    """
    document: Document = msgspec.json.decode(raw)
    config: Document = document.get("config") or {}
    _merge_container_settings(config, settings.container)
    if settings.ports:
        config["ExposedPorts"] = {**(config.get("ExposedPorts") or {}), **{port: {} for port in settings.ports}}
    # Apply ENTRYPOINT first: it resets the inherited CMD, but must not reset a CMD given in the same commit.
    for change in sorted(settings.changes, key=lambda line: not line.lstrip().upper().startswith("ENTRYPOINT ")):
        _apply_change(config, change)
    history = {"created": settings.created, "created_by": shlex.join(settings.command)}
    if settings.message:
        history["comment"] = settings.message
    if settings.author:
        history["author"] = document["author"] = settings.author
    rootfs = document.get("rootfs") or {"type": "layers"}
    kept = {key: value for key, value in document.items() if key not in _BUILD_ONLY_FIELDS}
    return msgspec.json.encode(
        {
            **kept,
            "created": settings.created,
            "config": config,
            "rootfs": {**rootfs, "diff_ids": [*(rootfs.get("diff_ids") or ()), diff_id]},
            "history": [*(document.get("history") or ()), history],
        }
    )


def _merge_container_settings(config: Document, container: ContainerSpec) -> None:
    """Merge the container's runtime settings into the image config."""
    if container.command:
        config["Entrypoint"], config["Cmd"] = list(container.command), list(container.args) or None
    elif container.args:
        config["Cmd"] = list(container.args)
    for pair in container.env:
        name, equals, value = pair.partition("=")
        if equals:
            _set_variable(config, name, value)
        else:
            config["Env"] = [entry for entry in config.get("Env") or () if entry.partition("=")[0] != name]
    wanted = {"User": container.user, "WorkingDir": container.workdir, "StopSignal": container.stop_signal}
    config.update({key: value for key, value in wanted.items() if value})
    if (check := healthcheck_document(container.healthcheck)) is not None:  # unset fields keep the image's values
        config["Healthcheck"] = {**(config.get("Healthcheck") or {}), **check}
    if container.labels:
        config["Labels"] = {**(config.get("Labels") or {}), **container.labels}


def _apply_change(config: Document, line: str) -> None:
    if len(line) > MAX_CHANGE_CHARACTERS:
        raise invalid(f"a --change instruction is {len(line)} characters long; the maximum is {MAX_CHANGE_CHARACTERS}")
    word, _, rest = line.strip().partition(" ")
    instruction, rest = _INSTRUCTIONS.get(word.upper()), rest.strip()
    if instruction is None:
        raise invalid(f'invalid change "{line}": it must start with one of {", ".join(_INSTRUCTIONS)}')
    try:
        if not rest:
            raise ValueError("the instruction has no arguments")
        if word.upper() not in _UNEXPANDED_INSTRUCTIONS:
            rest = _insert_placeholders(rest)
        instruction(config, rest)
    except ValueError as error:
        reason = _PLACEHOLDER.sub(r"$\1", str(error))
        raise invalid(f'invalid change "{line}": {reason}') from error


def _insert_placeholders(text: str) -> str:
    """Replace variable references with placeholders, so that spaces in their values do not affect word splitting."""

    def marked(part: str) -> str:
        return _VARIABLE.sub(lambda match: f"\0{match[1] or match[2]}\0" if match.lastindex else match[0], part)

    return _SEGMENT.sub(lambda part: part[0] if part[0].startswith("'") else marked(part[0]), text)


def _expand_placeholders(config: Document, text: str) -> str:
    """Replace placeholders with the image's environment variables. Undefined variables become empty."""
    values = dict(pair.partition("=")[::2] for pair in config.get("Env") or ())
    return _PLACEHOLDER.sub(lambda found: values.get(found[1], ""), text)


def _parse_command(text: str) -> list[str]:
    """Parse a command in exec form (a JSON array) or shell form into an argument list."""
    args = _parse_exec_form(text)
    return ["/bin/sh", "-c", text] if args is None else args


def _parse_exec_form(text: str) -> list[str] | None:
    """Parse a JSON array of strings. Return None for shell form, which may also start with a bracket: `[ -f /x ]`."""
    if not text.startswith("["):
        return None
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.MsgspecError as error:
        if text.startswith(("[ ", "[[ ")):
            return None
        raise ValueError(f"{text} is not a JSON array of double-quoted strings") from error


def _parse_pairs(config: Document, text: str) -> list[tuple[str, str]]:
    """Parse `NAME=value NAME="other value"` or the legacy `NAME value` into pairs, expanding variables."""
    args = shlex.split(text)
    if "=" not in args[0]:
        name, _, value = text.partition(" ")
        if not value:
            raise ValueError(f"{name} has no value")
        found = [(name, value.strip())]
    elif bad := [word for word in args if "=" not in word]:
        raise ValueError(f"{bad[0]} is not NAME=VALUE")
    else:
        found = [(name, value) for name, _, value in (word.partition("=") for word in args)]
    expanded = [(_expand_placeholders(config, name), _expand_placeholders(config, value)) for name, value in found]
    if not all(name for name, _ in expanded):
        raise ValueError("a name is empty")
    return expanded


def _set_variable(config: Document, name: str, value: str) -> None:
    others = [pair for pair in config.get("Env") or () if pair.partition("=")[0] != name]
    config["Env"] = [*others, f"{name}={value}"]


def _set_variables(config: Document, text: str) -> None:
    for name, value in _parse_pairs(config, text):
        _set_variable(config, name, value)


def _set_labels(config: Document, text: str) -> None:
    config["Labels"] = {**(config.get("Labels") or {}), **dict(_parse_pairs(config, text))}


def _set_entrypoint(config: Document, text: str) -> None:
    config["Entrypoint"], config["Cmd"] = _parse_command(text), None


def _add_ports(config: Document, text: str) -> None:
    ports: dict[str, Document] = {}
    for word in _expand_placeholders(config, text).split():
        number, _, protocol = word.partition("/")
        if not (is_whole_number(number) and 0 < int(number) < 1 << 16 and protocol in ("", "tcp", "udp")):
            raise ValueError(f"{word} is not a port such as 80 or 53/udp")
        ports[f"{number}/{protocol or 'tcp'}"] = {}
    config["ExposedPorts"] = {**(config.get("ExposedPorts") or {}), **ports}


def _add_volumes(config: Document, text: str) -> None:
    text = _expand_placeholders(config, text)
    paths = _parse_command(text) if text.startswith("[") else text.split()
    config["Volumes"] = {**(config.get("Volumes") or {}), **{path: {} for path in paths}}


def _set_healthcheck(config: Document, text: str) -> None:
    """Apply a HEALTHCHECK instruction: `NONE`, or `CMD` and a command after options such as `--interval=10s`.

    Options without a command update the existing check.
    """
    check: Document = {}
    while text.startswith("--"):
        option, _, text = text.partition(" ")
        name, _, value = option.partition("=")
        if name not in _HEALTHCHECK_FIELDS:
            raise ValueError(f"{name} is not one of {', '.join(_HEALTHCHECK_FIELDS)}")
        field = _HEALTHCHECK_FIELDS[name]
        check[field] = int(value) if field == "Retries" else to_nanoseconds(parse_duration_s(value))
        text = text.lstrip()
    kind, _, command = text.partition(" ")
    if check and not text:
        config["Healthcheck"] = {**(config.get("Healthcheck") or {}), **check}
    elif text.upper() == "NONE":
        config["Healthcheck"] = {"Test": ["NONE"]}
    elif kind.upper() == "CMD" and (command := command.strip()):
        args = _parse_exec_form(command)
        test = ["CMD-SHELL", command] if args is None else ["CMD", *args]
        config["Healthcheck"] = {"Test": test, **check}
    else:
        raise ValueError("expected NONE, or CMD followed by a command")


def _setter(key: str) -> Callable[[Document, str], None]:
    def put(config: Document, text: str) -> None:
        config[key] = _expand_placeholders(config, text)

    return put


_INSTRUCTIONS: Final[Mapping[str, Callable[[Document, str], None]]] = {
    "CMD": lambda config, text: config.update(Cmd=_parse_command(text)),
    "ENTRYPOINT": _set_entrypoint,
    "ENV": _set_variables,
    "EXPOSE": _add_ports,
    "HEALTHCHECK": _set_healthcheck,
    "LABEL": _set_labels,
    "STOPSIGNAL": _setter("StopSignal"),
    "USER": _setter("User"),
    "VOLUME": _add_volumes,
    "WORKDIR": _setter("WorkingDir"),
}
