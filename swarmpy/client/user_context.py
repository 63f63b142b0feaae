"""Contexts that connect to the managers' TLS port for users, and the lookup of a context's token."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.util.addresses import USER_PORT, Address, parse_address

HOST_VARIABLE: Final = "SWARMPY_HOST"
TOKEN_VARIABLE: Final = "SWARMPY_TOKEN"
TOKEN_FILE_VARIABLE: Final = "SWARMPY_TOKEN_FILE"
SCHEME: Final = "tcp://"
HOSTS_FORMAT: Final = "HOST[:PORT][,HOST[:PORT]...]"
MAX_HOSTS: Final = 9
_MAX_TOKEN_FILE_BYTES: Final = 4096
_HOST: Final = r"[\w.:\[\]-]{1,260}"


class UserPortContext(NamedTuple):
    """A context that connects to the managers' TLS port for users. `hosts` are tried in order.

    The token is read from `token_file` if that is set, otherwise from the environment, and otherwise from the
    `session_file` that a login wrote.
    """

    name: str
    hosts: tuple[Address, ...]
    token_file: str = ""
    description: str = ""
    session_file: str = ""

    @property
    def url(self) -> str:
        return SCHEME + ",".join(map(str, self.hosts))

    def read_token(self, environ: Mapping[str, str]) -> str:
        """Return the text of the token. Raise UNAUTHENTICATED if there is none, INVALID_ARGUMENT for a bad file."""
        if self.token_file:
            return _read_token_file(self.token_file, f'the token file of context "{self.name}"')
        token, path = environ.get(TOKEN_VARIABLE, ""), environ.get(TOKEN_FILE_VARIABLE, "")
        if token and path:
            raise invalid(f"both {TOKEN_VARIABLE} and {TOKEN_FILE_VARIABLE} are set: unset one")
        if not token and not path:
            if self.session_file:
                return _read_token_file(self.session_file, f'the login of context "{self.name}"')
            raise SwarmError(
                Code.UNAUTHENTICATED,
                f"{self.url} needs a token: set {TOKEN_VARIABLE} or {TOKEN_FILE_VARIABLE}, or run `swarmpy user login`",
            )
        return token or _read_token_file(path, f"the file that {TOKEN_FILE_VARIABLE} names")


def parse_hosts(text: str, where: str) -> tuple[Address, ...]:
    """Parse a list of managers, with or without `tcp://`.

    Raises:
        SwarmError: INVALID_ARGUMENT. The message never quotes input that could be a token given by mistake.
    """
    parts = [part.strip().removeprefix(SCHEME) for part in text.split(",")]
    if len(parts) > MAX_HOSTS:
        raise invalid(f"{where} may have at most {MAX_HOSTS} hosts: list only managers")
    if not all(re.fullmatch(_HOST, part, re.ASCII) and not part.startswith("SWM") for part in parts):
        raise invalid(f"{where} is not a list of managers: use {HOSTS_FORMAT}, such as swarm.example.com:{USER_PORT}")
    return tuple(dict.fromkeys(parse_address(part, f"{where}:", USER_PORT) for part in parts))


def _read_token_file(path: str, what: str) -> str:
    try:
        with Path(path).open("rb") as file:
            return file.read(_MAX_TOKEN_FILE_BYTES).decode(errors="replace")
    except OSError as error:  # the message omits the path, since the user may have given the token itself as the path
        raise invalid(f"cannot read {what}: {str(error.strerror).lower()}") from error
