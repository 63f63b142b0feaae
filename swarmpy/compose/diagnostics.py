"""Collection of stack file errors and warnings, so that they can all be reported at once."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final, TypeVar

from swarmpy.compose.files.limits import MAX_ERRORS, LimitError
from swarmpy.compose.files.tree import SourceLocation, YamlNode
from swarmpy.compose.files.yaml_errors import describe_lookalike
from swarmpy.errors import Code, SwarmError

T = TypeVar("T")

_MAX_NAME_LENGTH: Final = 64
_MAX_CANDIDATES: Final = 200


@dataclass(frozen=True)
class StackDiagnostic:
    """An error or warning in a stack file: its location, its key path, and the message that follows the path.

    `is_structural` marks an error about a value of the wrong type, whose children cannot be read. `is_remark` marks a
    warning, which stops the deploy only with `--strict`. In a warning about an unset variable, `variable` is its name.
    Each line that uses the variable gets its own warning.
    """

    location: SourceLocation
    path: str
    message: str
    is_structural: bool = False
    is_remark: bool = False
    variable: str = ""

    def __str__(self) -> str:
        message = self.message if self.message.startswith(":") else f" {self.message}"
        return f"{self.location}: {f'{self.location.path or self.path}{message}'.lstrip(': ')}"


class YamlNodeError(SwarmError):
    """An error in one part of a value. It carries that part's `node`, which may be on a later line than the key."""

    def __init__(self, node: YamlNode, message: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, message)
        self.node = node


@contextmanager
def attribute_errors_to(node: YamlNode) -> Iterator[None]:
    """Attribute errors raised in the block to `node`, so that they report its line.

    Raises:
        YamlNodeError: INVALID_ARGUMENT.
    """
    try:
        yield
    except (YamlNodeError, LimitError):
        raise
    except (SwarmError, ValueError) as error:
        raise YamlNodeError(node, str(error)) from error


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return a "did you mean" suffix if `name` resembles a known name, otherwise an empty string."""
    candidates = [candidate for candidate in islice(known, _MAX_CANDIDATES) if len(candidate) <= _MAX_NAME_LENGTH]
    close = difflib.get_close_matches(name[:_MAX_NAME_LENGTH], candidates, n=1)
    return f"; did you mean {close[0]}?" if close else ""


class StackDiagnostics:
    """Collects stack file errors and warnings. Invalid values read as None until the errors are raised.

    Args:
        is_for_swarm: whether the file was written for Docker Swarm rather than for `docker compose up`.
    """

    def __init__(self, found: Iterable[StackDiagnostic] = (), *, is_for_swarm: bool = False) -> None:
        self._is_for_swarm = is_for_swarm
        self._found: list[StackDiagnostic] = []
        self._errors: list[StackDiagnostic] = []
        self._unset: dict[tuple[str, int], dict[str, None]] = {}
        self.extend(found)
        self._load_errors = tuple(self._errors)

    def extend(self, found: Iterable[StackDiagnostic]) -> None:
        for diagnostic in found:
            self._append(diagnostic)

    def _append(self, diagnostic: StackDiagnostic) -> None:
        if not diagnostic.is_remark:
            if len(self._errors) == MAX_ERRORS:
                raise LimitError(self._report(f"more than {MAX_ERRORS}"))
            self._errors.append(diagnostic)
        if diagnostic.variable:
            self._unset.setdefault((diagnostic.location.file, diagnostic.location.line), {})[diagnostic.variable] = None
        self._found.append(diagnostic)

    def warn(self, node: YamlNode, path: str, message: str) -> None:
        """Record a warning. `message` is printed directly after the key path."""
        self._found.append(StackDiagnostic(node.location, path, message, is_remark=True))

    def warn_swarm_users(self, node: YamlNode, path: str, message: str) -> None:
        """Warn that a key works as in Compose and not as in Docker Swarm, if the file was written for the latter."""
        if self._is_for_swarm:
            self.warn(node, path, message)

    @property
    def errors(self) -> tuple[StackDiagnostic, ...]:
        return tuple(self._errors)

    @property
    def warnings(self) -> tuple[StackDiagnostic, ...]:
        return tuple(diagnostic for diagnostic in self._found if diagnostic.is_remark)

    def error(self, node: YamlNode, path: str, message: str) -> None:
        """Record an error, printed as `path: message`.

        The error is dropped if loading the file already produced an error for `path`, for a parent of `path`, or for an
        item of the list at `path` that has the same location as `node`.
        """
        for error in self._load_errors:
            is_at_or_below = f"{path}.".startswith(f"{error.path}.")
            is_the_item = error.location == node.location and error.path.startswith(f"{path}[")
            if error.path and (is_at_or_below or is_the_item):
                return
        self._append(StackDiagnostic(node.location, path, f": {message}"))

    def has_error_at(self, path: str) -> bool:
        """Return whether an error was recorded at or below `path`."""
        return any(f"{f.path}.".replace("[", ".").startswith(f"{path}.") for f in self._errors)

    def read(
        self,
        parent: dict[str, YamlNode],
        key: str,
        path: str,
        parser: Callable[[YamlNode], T | None],
        *,
        idle: bool = False,
    ) -> T | None:
        """Parse `parent[key]` with `parser`, recording any error. Return None if it is missing, null or invalid.

        Args:
            idle: set for keys that `docker stack deploy` ignores. An invalid value is then only a warning.
        """
        node = parent.get(key)
        if node is None or node.value is None:
            return None
        try:
            return parser(node)
        except LimitError as error:
            raise LimitError(f"{node.location}: {f'{path}.{key}'.lstrip('.')}: {error.message}") from error
        except (SwarmError, ValueError) as error:
            part = error.node if isinstance(error, YamlNodeError) else node
            if idle:
                self.warn(part, f"{path}.{key}", f"is ignored: {error}")
            else:
                self.error(part, f"{path}.{key}".lstrip("."), str(error))
            return None

    def read_each(
        self,
        parent: dict[str, YamlNode],
        key: str,
        path: str,
        parser: Callable[[YamlNode], T | None],
        *,
        idle: bool = False,
    ) -> list[tuple[str, T]]:
        """Parse each item of the list `parent[key]`. Return (item key, value) pairs, with keys like `ports[2]`."""
        found = []
        for number, item in enumerate(self.read(parent, key, path, lambda node: node.items) or ()):
            own = f"{key}[{number}]"
            value = self.read({own: item}, own, path, parser, idle=idle)
            if value is not None:
                found.append((own, value))
        return found

    def make_strict(self) -> None:
        """Treat all recorded warnings as errors."""
        self._found = [replace(diagnostic, is_remark=False) for diagnostic in self._found]
        self._errors = list(self._found)

    def raise_if_structural(self) -> None:
        """Raise the recorded errors if any is structural, since parsing cannot continue."""
        if any(diagnostic.is_structural for diagnostic in self._found):
            self.raise_if_any()

    def _with_causes(self, diagnostic: StackDiagnostic) -> StackDiagnostic:
        """Add likely causes to an error message: unset variables on its line, or a look-alike Unicode character."""
        cause = describe_lookalike(f"{diagnostic.path} {diagnostic.message}", "it")
        if cause and cause not in diagnostic.message:
            diagnostic = replace(diagnostic, message=f"{diagnostic.message} ({cause})")
        unset = list(islice(self._unset.get((diagnostic.location.file, diagnostic.location.line), ()), MAX_ERRORS))
        if not unset or diagnostic.variable:
            return diagnostic
        verb = "is" if len(unset) == 1 else "are"
        return replace(diagnostic, message=f"{diagnostic.message} ({', '.join(unset)} {verb} not set)")

    def raise_if_any(self) -> None:
        """Raise one exception that lists all recorded errors, sorted by file and line.

        Raises:
            SwarmError: INVALID_ARGUMENT.
        """
        if self._errors:
            raise SwarmError(Code.INVALID_ARGUMENT, self._report())

    def _report(self, count: str = "") -> str:
        lines = format_diagnostics(map(self._with_causes, self._errors))
        if len(lines) == 1:
            return lines[0]
        return "\n  ".join((f"the stack file has {count or len(lines)} errors, and is not deployed:", *lines))


def format_diagnostics(found: Iterable[StackDiagnostic]) -> tuple[str, ...]:
    """Return one line for each distinct diagnostic, sorted by file and line."""
    return tuple(dict.fromkeys(map(str, sorted(found, key=lambda f: (f.location.file, f.location.line, f.path)))))
