"""Parsing of the secret that holds a DNS provider's credentials. Pure. Error messages never quote the secret."""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final, NamedTuple

from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.util.encodings import decode_text

MAX_BYTES: Final = 16_384
_OPTION: Final = re.compile(r"([A-Za-z][\w-]*)\s*=\s*([^=\s].*)")  # a token in base64 has = only at its end


class Credentials(NamedTuple):
    """The provider's options, by their names in dns-lexicon, and the addresses of the zone's name servers, if given."""

    options: dict[str, str]
    name_servers: tuple[str, ...]


def parse_credentials(data: bytes, secret_name: str) -> Credentials:
    """Parse a token, or lines of NAME=VALUE. Raises IssuanceError."""
    fix = f"put a token, or lines of NAME=VALUE, into a file; {update_secret_fix(secret_name)}"
    if len(data) > MAX_BYTES:
        raise IssuanceError(f"secret {secret_name} is larger than {MAX_BYTES:,} bytes", fix)
    try:
        lines = [line.strip() for line in decode_text(data).splitlines()]
    except UnicodeError as error:
        raise IssuanceError(f"cannot read secret {secret_name}: {error}", fix) from None
    entries = {number: line for number, line in enumerate(lines, start=1) if line and not line.startswith("#")}
    if not entries:
        raise IssuanceError(f"secret {secret_name} is missing or empty", fix)
    options = {}
    for number, line in entries.items():
        if match := _OPTION.fullmatch(line):
            options[match[1].lower().replace("-", "_")] = _unquoted(match[2])
        elif len(entries) == 1:
            options["auth_token"] = _unquoted(line)
        else:
            raise IssuanceError(f"line {number} of secret {secret_name} is not NAME=VALUE", fix)
    try:
        servers = tuple(str(ip_address(text)) for text in options.pop("name_servers", "").replace(",", " ").split())
    except ValueError:
        raise IssuanceError(f"name_servers in secret {secret_name} is not a list of IP addresses", fix) from None
    return Credentials(options, servers)


def _unquoted(value: str) -> str:
    """Remove the quotes that a value has in an env file or in a shell."""
    return value[1:-1] if value[0] == value[-1] and value[0] in "\"'" else value


def update_secret_fix(secret_name: str) -> str:
    return f"have an admin run `swarmpy secret update {secret_name} FILE`"
