"""Conversion of the `Config` in a commit request to Dockerfile instructions."""

from __future__ import annotations

import json

from swarmpy.docker.fields import Fields
from swarmpy.docker.parts import CHECK_OPTIONS


def asked_changes(config: Fields) -> tuple[str, ...]:
    """Return the Dockerfile instructions equivalent to the body of `POST /commit`."""
    found = [f"{word} {json.dumps(config.texts(name))}" for name, word in _COMMANDS.items() if config.texts(name)]
    found += [f"{word} {config.text(name)}" for name, word in _TEXTS.items() if config.text(name)]
    found += [f"ENV {_literal(pair)}" for pair in config.texts("Env") if "=" in pair]
    found += [f"LABEL {_literal(f'{key}={value}')}" for key, value in config.pairs("Labels").items()]
    found += [f"EXPOSE {port}" for port in config.named("ExposedPorts")]
    if volumes := list(config.named("Volumes")):
        found.append(f"VOLUME {json.dumps(volumes)}")
    if check := _check(config.fields("Healthcheck")):
        found.append(f"HEALTHCHECK {check}")
    return tuple(found)


def _check(check: Fields) -> str:
    """Return the arguments of a HEALTHCHECK instruction; only the options if the check has no command."""
    test = check.texts("Test")
    if test == ("NONE",):
        return "NONE"
    said = ((option, check.whole(name), "" if name == "Retries" else "ns") for name, option in CHECK_OPTIONS.items())
    options = [f"{option}={value}{unit}" for option, value, unit in said if value]
    command = " ".join(test[1:]) if test[:1] == ("CMD-SHELL",) else json.dumps(test[1:])
    return " ".join((*options, *(("CMD", command) if test else ())))


def _literal(pair: str) -> str:
    """Quote `NAME=value` so that a Dockerfile instruction takes it literally, including `$` and quotes."""
    return "'" + pair.replace("'", r"'\''") + "'"


_COMMANDS = {"Entrypoint": "ENTRYPOINT", "Cmd": "CMD"}
_TEXTS = {"User": "USER", "WorkingDir": "WORKDIR", "StopSignal": "STOPSIGNAL"}
