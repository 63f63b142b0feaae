"""The configuration of an image made of a container: its image's, what it ran with, and what is asked for. Pure.

`--change` takes those instructions of a Dockerfile that say how an image runs, as Docker's `commit` does.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from swarmpy.docker.parts import CHECK_OPTIONS, healthcheck_document, nanos
from swarmpy.errors import invalid
from swarmpy.model.spec import ContainerSpec
from swarmpy.units import is_whole_number, parse_duration_s

Document = dict[str, Any]
MAX_CHANGE_CHARACTERS: Final = 32 * 1024
_COMMANDS: Final = ("CMD", "ENTRYPOINT", "HEALTHCHECK")
"""In these a variable is for the shell, if there is one."""
_VARIABLE: Final = re.compile(r"\\.|\$(?:(\w+)|\{(\w+)\})")
"""Or what is none: a character that has a backslash before it."""
_PART: Final = re.compile(r"""'[^']*'|(?:"(?:\\.|[^"\\])*(?:"|\\?\Z)|\\.|[^'"\\])+""", re.DOTALL)
"""A text in single quotes, in which no variable is filled in, or what is between two of these."""
_MARK: Final = re.compile("\0(\\w+)\0")
_OF_CHECKS: Final = {option: name for name, option in CHECK_OPTIONS.items()}
_OF_A_BUILD: Final = ("container", "container_config", "id", "parent")
"""What older Dockers wrote of the container that an image was built in: not true of another image."""


@dataclass(frozen=True, slots=True)
class Amendment:
    """What makes an image of a container.

    Args:
        container: what the container was asked to be.
        command: what it ran, for the image's history.
        changes: instructions such as `CMD ["httpd", "-f"]`.
        created: when, as RFC 3339 has it.
        ports: those that it was published with, such as `80/tcp`.
    """

    container: ContainerSpec
    command: Sequence[str] = ()
    changes: Sequence[str] = ()
    author: str = ""
    message: str = ""
    created: str = ""
    ports: Sequence[str] = ()


def amended(raw: bytes, diff_id: str, amendment: Amendment) -> bytes:
    """Return an image's configuration with one more layer.

    Args:
        raw: the configuration of the container's image, which has been read before.
        diff_id: digest of the new layer, uncompressed.
    Raises:
        SwarmError: INVALID_ARGUMENT, a change cannot be read.
    """
    document: Document = msgspec.json.decode(raw)
    config: Document = document.get("config") or {}
    _take_over(config, amendment.container)
    if amendment.ports:
        config["ExposedPorts"] = {**(config.get("ExposedPorts") or {}), **{port: {} for port in amendment.ports}}
    # An entry point drops the arguments of the one before it, but not a CMD that is asked for together with it.
    for change in sorted(amendment.changes, key=lambda line: not line.lstrip().upper().startswith("ENTRYPOINT ")):
        _change(config, change)
    history = {"created": amendment.created, "created_by": shlex.join(amendment.command)}
    if amendment.message:
        history["comment"] = amendment.message
    if amendment.author:
        history["author"] = document["author"] = amendment.author
    rootfs = document.get("rootfs") or {"type": "layers"}
    kept = {key: value for key, value in document.items() if key not in _OF_A_BUILD}
    return msgspec.json.encode(
        {
            **kept,
            "created": amendment.created,
            "config": config,
            "rootfs": {**rootfs, "diff_ids": [*(rootfs.get("diff_ids") or ()), diff_id]},
            "history": [*(document.get("history") or ()), history],
        }
    )


def _take_over(config: Document, container: ContainerSpec) -> None:
    """Have the image run as the container did."""
    if container.command:
        config["Entrypoint"], config["Cmd"] = list(container.command), list(container.args) or None
    elif container.args:
        config["Cmd"] = list(container.args)
    for pair in container.env:
        name, equals, value = pair.partition("=")
        if equals:
            _set_variable(config, name, value)
        else:
            config["Env"] = [one for one in config.get("Env") or () if one.partition("=")[0] != name]
    wanted = {"User": container.user, "WorkingDir": container.workdir, "StopSignal": container.stop_signal}
    config.update({key: value for key, value in wanted.items() if value})
    if (check := healthcheck_document(container.healthcheck)) is not None:  # what it leaves open is as its image has it
        config["Healthcheck"] = {**(config.get("Healthcheck") or {}), **check}
    if container.labels:
        config["Labels"] = {**(config.get("Labels") or {}), **container.labels}


def _change(config: Document, line: str) -> None:
    if len(line) > MAX_CHANGE_CHARACTERS:
        raise invalid(f"a change has {len(line)} characters: give at most {MAX_CHANGE_CHARACTERS}")
    word, _, rest = line.strip().partition(" ")
    instruction, rest = _INSTRUCTIONS.get(word.upper()), rest.strip()
    if instruction is None:
        raise invalid(f'invalid change "{line}": begin it with one of {", ".join(_INSTRUCTIONS)}')
    try:
        if not rest:
            raise ValueError("it says nothing more")
        if word.upper() not in _COMMANDS:
            rest = _with_marks(rest)
        instruction(config, rest)
    except ValueError as error:
        why = _MARK.sub(r"$\1", str(error))
        raise invalid(f'invalid change "{line}": {why}') from error


def _with_marks(text: str) -> str:
    """Put marks in the place of variables until words have been told apart: their values may have spaces."""

    def marked(part: str) -> str:
        return _VARIABLE.sub(lambda one: f"\0{one[1] or one[2]}\0" if one.lastindex else one[0], part)

    return _PART.sub(lambda part: part[0] if part[0].startswith("'") else marked(part[0]), text)


def _filled(config: Document, text: str) -> str:
    """Return a text with the values of the variables in it, as the image has them; of others nothing."""
    values = dict(pair.partition("=")[::2] for pair in config.get("Env") or ())
    return _MARK.sub(lambda found: values.get(found[1], ""), text)


def _command(text: str) -> list[str]:
    """Return the words of a JSON list, or a shell's of any other text."""
    words = _listed(text)
    return ["/bin/sh", "-c", text] if words is None else words


def _listed(text: str) -> list[str] | None:
    """Return the words of a JSON list; None of a text for the shell, which may begin with a condition: `[ -f /x ]`."""
    if not text.startswith("["):
        return None
    try:
        return msgspec.json.decode(text, type=list[str])
    except msgspec.MsgspecError as error:
        if text.startswith(("[ ", "[[ ")):
            return None
        raise ValueError(f"{text} is no list of texts in double quotes") from error


def _pairs(config: Document, text: str) -> list[tuple[str, str]]:
    """Return `NAME=value NAME="other value"`, or the older `NAME value`, with the values of the variables in them."""
    words = shlex.split(text)
    if "=" not in words[0]:
        name, _, value = text.partition(" ")
        if not value:
            raise ValueError(f"{name} has no value")
        found = [(name, value.strip())]
    elif bad := [word for word in words if "=" not in word]:
        raise ValueError(f"{bad[0]} is not NAME=VALUE")
    else:
        found = [(name, value) for name, _, value in (word.partition("=") for word in words)]
    filled = [(_filled(config, name), _filled(config, value)) for name, value in found]
    if not all(name for name, _ in filled):
        raise ValueError("a name is empty")
    return filled


def _set_variable(config: Document, name: str, value: str) -> None:
    others = [pair for pair in config.get("Env") or () if pair.partition("=")[0] != name]
    config["Env"] = [*others, f"{name}={value}"]


def _set_variables(config: Document, text: str) -> None:
    for name, value in _pairs(config, text):
        _set_variable(config, name, value)


def _set_labels(config: Document, text: str) -> None:
    config["Labels"] = {**(config.get("Labels") or {}), **dict(_pairs(config, text))}


def _set_entrypoint(config: Document, text: str) -> None:
    config["Entrypoint"], config["Cmd"] = _command(text), None


def _add_ports(config: Document, text: str) -> None:
    ports: dict[str, Document] = {}
    for word in _filled(config, text).split():
        number, _, protocol = word.partition("/")
        if not (is_whole_number(number) and 0 < int(number) < 1 << 16 and protocol in ("", "tcp", "udp")):
            raise ValueError(f"{word} is not a port such as 80 or 53/udp")
        ports[f"{number}/{protocol or 'tcp'}"] = {}
    config["ExposedPorts"] = {**(config.get("ExposedPorts") or {}), **ports}


def _add_volumes(config: Document, text: str) -> None:
    text = _filled(config, text)
    paths = _command(text) if text.startswith("[") else text.split()
    config["Volumes"] = {**(config.get("Volumes") or {}), **{path: {} for path in paths}}


def _set_check(config: Document, text: str) -> None:
    """Take `NONE`, or `CMD` with a command, and `--interval=10s` and the like before it, or alone: the rest stays."""
    check: Document = {}
    while text.startswith("--"):
        option, _, text = text.partition(" ")
        name, _, value = option.partition("=")
        if name not in _OF_CHECKS:
            raise ValueError(f"{name} is none of {', '.join(_OF_CHECKS)}")
        field = _OF_CHECKS[name]
        check[field] = int(value) if field == "Retries" else nanos(parse_duration_s(value))
        text = text.lstrip()
    kind, _, command = text.partition(" ")
    if check and not text:
        config["Healthcheck"] = {**(config.get("Healthcheck") or {}), **check}
    elif text.upper() == "NONE":
        config["Healthcheck"] = {"Test": ["NONE"]}
    elif kind.upper() == "CMD" and (command := command.strip()):
        words = _listed(command)
        test = ["CMD-SHELL", command] if words is None else ["CMD", *words]
        config["Healthcheck"] = {"Test": test, **check}
    else:
        raise ValueError("it is NONE, or CMD and a command")


def _setter(key: str) -> Callable[[Document, str], None]:
    def put(config: Document, text: str) -> None:
        config[key] = _filled(config, text)

    return put


_INSTRUCTIONS: Final[Mapping[str, Callable[[Document, str], None]]] = {
    "CMD": lambda config, text: config.update(Cmd=_command(text)),
    "ENTRYPOINT": _set_entrypoint,
    "ENV": _set_variables,
    "EXPOSE": _add_ports,
    "HEALTHCHECK": _set_check,
    "LABEL": _set_labels,
    "STOPSIGNAL": _setter("StopSignal"),
    "USER": _setter("User"),
    "VOLUME": _add_volumes,
    "WORKDIR": _setter("WorkingDir"),
}
