"""The stack file loader: parse, interpolate, resolve `include` and `extends`, merge, and apply profiles."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple, TextIO

from swarmpy.compose.diagnostics import StackDiagnostic
from swarmpy.compose.files.dotenv import chain_variables, read_dot_env, read_variables
from swarmpy.compose.files.extends import resolve_extends
from swarmpy.compose.files.include import IncludeEntry, parse_includes, with_included, without_include
from swarmpy.compose.files.inherited import is_inherited
from swarmpy.compose.files.interpolate import (
    MissingVariableCallback,
    escape_stray_dollars,
    interpolate,
    referenced_variables,
)
from swarmpy.compose.files.limits import MAX_DEPTH, MAX_FILE_BYTES, MAX_FILES, LimitError, YamlExpansionBudget
from swarmpy.compose.files.merge import merge
from swarmpy.compose.files.misplaced_keys import find_misplaced_keys
from swarmpy.compose.files.overrides import merge_files
from swarmpy.compose.files.paths import with_absolute_paths, with_default_contexts
from swarmpy.compose.files.profiles import active_profiles, apply_profiles
from swarmpy.compose.files.tree import SourceLocation, YamlNode, charge_for_ports, map_text, parse
from swarmpy.errors import SwarmError, invalid
from swarmpy.util.encodings import decode_text

PROJECT_NAME_VARIABLE: Final = "COMPOSE_PROJECT_NAME"
_PIPES: Final = ("/dev/fd/", "/dev/stdin", "/proc/self/fd/")


@dataclass(frozen=True, repr=False)  # it is large, and its variables may be passwords
class LoadedStack:
    """A merged Compose document, with its base directory and interpolation variables.

    `found` holds the errors and warnings from loading. `compose_volumes` holds each volume declaration that a later
    file replaced, as Compose would have merged it. `variable_warnings` holds, by variable, the warnings about `.env`
    values that are not reported yet, because no interpolation has used the variable. `misplaced_keys` repeats the
    warnings in `found` that are about a misplaced or misspelled `x-swarmpy`. If the files refer to an unset
    `COMPOSE_PROJECT_NAME`, `without_project_name` is what they give when it expands to an empty string. `fallbacks`
    has its value if the conversion of a service's environment needs it.
    """

    document: YamlNode
    directory: Path
    variables: Mapping[str, str]
    found: tuple[StackDiagnostic, ...] = ()
    compose_volumes: Mapping[str, YamlNode] = field(default_factory=dict)
    variable_warnings: Mapping[str, StackDiagnostic] = field(default_factory=dict)
    misplaced_keys: tuple[StackDiagnostic, ...] = ()
    without_project_name: LoadedStack | None = None
    fallbacks: Mapping[str, str] = field(default_factory=dict)


def load(
    files: Sequence[str],
    environ: Mapping[str, str],
    *,
    stdin: Callable[[], TextIO],
    skip_interpolation: bool = False,
    profiles: Sequence[str] = (),
    cwd: Path | None = None,
    env_files: Sequence[str] = (),
    project_name: str = "",
) -> LoadedStack:
    """Load Compose files and merge them into one document.

    Args:
        files: paths, or `-` for stdin. Later files override earlier ones. If the first is stdin or a pipe such as
            `<(...)`, relative paths start at the working directory.
        environ: environment variables. They take priority over the `.env` next to the first file.
        profiles: profiles to enable, in addition to `COMPOSE_PROFILES`.
        cwd: the working directory, if it is not that of this process.
        env_files: the files to read in place of `.env`. Their paths start at the working directory.
        project_name: the value of `COMPOSE_PROJECT_NAME` where it is unset and has no default.

    Raises:
        SwarmError: INVALID_ARGUMENT, with file and line if known.
    """
    cwd = cwd or working_directory(environ)
    directory = project_directory(files[0], cwd)
    read_text = cache(partial(_read, stdin=stdin))  # a pipe cannot be read twice
    of_env_files = _UnsetVariableWarnings()
    named = (_StackFile(name, cwd / name) for name in env_files)
    given = _read_env_files(named, environ, of_env_files, YamlExpansionBudget())

    def load_with(fallbacks: Mapping[str, str]) -> tuple[LoadedStack, bool]:
        missing = _UnsetVariableWarnings()
        reader = _StackLoader(cwd, missing, read_text, fallbacks, skip_interpolation=skip_interpolation)
        variables = given if env_files else reader.load_variables(directory, environ)
        documents = [reader.load_document(_StackFile(file, cwd / file), directory, variables) for file in files]
        merged = merge_files(documents, variables, environ)
        document, errors = apply_profiles(merged.document, active_profiles(profiles, variables))
        unset, misplaced = (*of_env_files.found.values(), *missing.found.values()), tuple(reader.misplaced_keys)
        found = (*unset, *reader.found, *misplaced, *merged.remarks, *errors)
        details = (merged.compose_volumes, reader.dotenv_warnings, misplaced)
        return LoadedStack(document, directory, variables, found, *details), reader.may_use_fallbacks

    name = {PROJECT_NAME_VARIABLE: project_name} if project_name else {}
    loaded, may_use_name = load_with(name)
    if name.keys() - loaded.variables.keys() and is_inherited(PROJECT_NAME_VARIABLE, loaded.document, directory):
        loaded, may_use_name = replace(loaded, fallbacks=name), True
    if not may_use_name:
        return loaded
    try:
        return replace(loaded, without_project_name=load_with({})[0])
    except SwarmError:  # the files need the name, for example in the path of an included file
        return loaded


def _read_env_files(
    files: Iterable[_StackFile],
    environ: Mapping[str, str],
    missing: _UnsetVariableWarnings,
    budget: YamlExpansionBudget,
) -> dict[str, str]:
    """Return the variables of env files. Later files win, and `environ` over all."""
    found: dict[str, str] = {}
    for name, path, _ in files:
        missing_at = partial(missing.callback_in, name)
        found.update(read_variables(path, chain_variables(environ, found), missing_at=missing_at, budget=budget))
    return {**found, **environ}


def project_directory(first_file: str, cwd: Path) -> Path:
    """Return the directory at which a stack's relative paths start."""
    return cwd if first_file.startswith(_PIPES) or first_file == "-" else (cwd / first_file).parent


def working_directory(environ: Mapping[str, str]) -> Path:
    """Return the working directory, preferring a valid `$PWD` because it preserves symlinks."""
    cwd = Path.cwd()
    pwd = Path(environ.get("PWD", ""))
    return pwd if pwd.is_absolute() and pwd.exists() and pwd.samefile(cwd) else cwd


class _StackFile(NamedTuple):
    """A stack file: its display name (`-` for stdin), its path, and where another file refers to it."""

    name: str
    path: Path
    named_at: SourceLocation | None = None


class _StackLoader:
    """Loads Compose files along with the files that they include or extend."""

    def __init__(
        self,
        cwd: Path,
        missing: _UnsetVariableWarnings,
        read_text: Callable[[_StackFile], str],
        fallbacks: Mapping[str, str],
        *,
        skip_interpolation: bool,
    ) -> None:
        self._cwd = cwd
        self._missing = missing
        self._read_text = read_text
        self._fallbacks = fallbacks
        self.may_use_fallbacks = False
        self._skip_interpolation = skip_interpolation
        self.found: list[StackDiagnostic] = []
        self.misplaced_keys: list[StackDiagnostic] = []
        self.dotenv_warnings: dict[str, StackDiagnostic] = {}
        self._budget = YamlExpansionBudget()
        self._source = YamlExpansionBudget()  # limits raw input, including comments and whitespace
        self._files = 0

    def load_variables(self, directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
        """Return the variables from a directory's `.env`, if any, overridden by `environ`.

        A warning about a `.env` value is reported only if a stack file uses that variable.
        """
        path = directory / ".env"
        name = self._stack_file(path).name
        try:
            found = read_dot_env(path, environ, self._budget)
        except LimitError:
            raise
        except SwarmError as error:
            self._warn(SourceLocation(name, 1), "", f"is ignored: {error.message}")
            return dict(environ)
        for variable, (line, message) in found.odd.items():
            self.dotenv_warnings[variable] = StackDiagnostic(SourceLocation(name, line), "", message, is_remark=True)
        return {**found.values, **environ}

    def _interpolate(self, text: str, variables: Mapping[str, str], at: SourceLocation) -> str:
        names, missing = referenced_variables(text), self._missing.callback_for(at)
        self.found += [self.dotenv_warnings.pop(name) for name in names if name in self.dotenv_warnings]
        self.may_use_fallbacks |= any(name in self._fallbacks and name not in variables for name in names)
        return interpolate(text, variables, missing=missing, budget=self._budget, fallbacks=self._fallbacks)

    def _error(self, location: SourceLocation, path: str, message: str) -> None:
        self.found.append(StackDiagnostic(location, path, f": {message}"))

    def _warn(self, location: SourceLocation, path: str, message: str) -> None:
        self.found.append(StackDiagnostic(location, path, message, is_remark=True))

    def load_document(
        self, file: _StackFile, directory: Path, variables: Mapping[str, str], trail: tuple[Path, ...] = ()
    ) -> YamlNode:
        """Load one file, resolving `extends` and `include` and making its paths absolute.

        Args:
            directory: the base directory for relative paths.
            trail: the chain of files that include it, outermost first.
        """
        document = with_absolute_paths(self._parse(file, variables), directory, Path.home())
        bases: dict[str, YamlNode] = {}

        def base(path: str, named_at: SourceLocation) -> YamlNode:
            if path not in bases:  # cached: many services may extend the same file
                bases[path] = self._load_extended(variables, path, named_at)
            return bases[path]

        document = resolve_extends(document, base, self._budget)
        items = list(parse_includes(document, directory))
        document = without_include(document)
        for item in items:
            document = with_included(document, self._load_included(item, variables, (*trail, file.path)))
        return document

    def _parse(self, file: _StackFile, variables: Mapping[str, str]) -> YamlNode:
        name = "stdin" if file.name == "-" else file.name
        self._files += 1
        if self._files > MAX_FILES:
            raise LimitError(f"{file.named_at or name}: the stack reads more than {MAX_FILES} files: use fewer")
        text = self._read_text(file)
        self._source.charge(characters=len(text), where=file.named_at or name)
        document = parse(text, name, self._error, self._warn, self._budget)
        if not document.value:
            raise invalid(f"{document.location.file}: the file is empty")
        if not isinstance(document.value, dict):
            raise invalid(f"{document.location}: a Compose file must be a mapping")
        self.misplaced_keys += find_misplaced_keys(document)
        if not self._skip_interpolation:
            document = self._with_variables(document, variables)
        services = document.mapping.get("services")
        for service in services.value.values() if services and isinstance(services.value, dict) else ():
            charge_for_ports(service, self._budget)
        return document

    def _with_variables(self, document: YamlNode, variables: Mapping[str, str]) -> YamlNode:
        def substitute(text: str, at: SourceLocation) -> str:
            if "$" not in text:
                return text
            text, stray = escape_stray_dollars(text)
            if stray:
                message = f'"{stray}" is not a variable and is kept literally: use "${stray}", as Docker requires'
                self._warn(at, "", message)
            return self._interpolate(text, variables, at)

        def substitute_leniently(text: str, at: SourceLocation) -> str:
            """Interpolate an `x-` extension value, keeping it on errors: its `$` may be meant for another tool."""
            try:
                return self._interpolate(escape_stray_dollars(text)[0], variables, at)
            except LimitError:
                raise
            except SwarmError:
                return text

        keys = {
            key: map_text(node, substitute_leniently if key.startswith("x-") else substitute, key, self._error)
            for key, node in document.mapping.items()
        }
        return replace(document, value=keys)

    def _load_extended(self, variables: Mapping[str, str], path: str, named_at: SourceLocation) -> YamlNode:
        """Load a file named by `extends`. Its relative paths start at its own directory."""
        file = self._stack_file(Path(path), named_at)
        return with_absolute_paths(self._parse(file, variables), file.path.parent, Path.home())

    def _load_included(self, item: IncludeEntry, variables: Mapping[str, str], trail: tuple[Path, ...]) -> YamlNode:
        """Load and merge the files of an `include` entry. The parent's variables override the entry's own."""
        files = [self._stack_file(path, item.location) for path in item.files]
        if (repeated := next((file for file in files if file.path in trail), None)) is not None:
            raise invalid(f"{item.location}: include: {repeated.name} would include itself")
        if len(trail) > MAX_DEPTH:
            raise LimitError(f"{item.location}: include: files are included more than {MAX_DEPTH} levels deep")
        if item.env_files:
            known = _read_env_files(map(self._stack_file, item.env_files), variables, self._missing, self._budget)
        else:
            known = self.load_variables(item.directory, variables)
        merged = merge(*(self.load_document(file, item.directory, known, trail) for file in files))
        return with_default_contexts(merged, item.directory)

    def _stack_file(self, path: Path, named_at: SourceLocation | None = None) -> _StackFile:
        name = path.relative_to(self._cwd) if path.is_relative_to(self._cwd) else path
        return _StackFile(str(name), path, named_at)


class _UnsetVariableWarnings:
    """Collects warnings about unset variables, one per variable and referring line."""

    def __init__(self) -> None:
        self.found: dict[tuple[str, SourceLocation], StackDiagnostic] = {}

    def callback_for(self, location: SourceLocation) -> MissingVariableCallback:
        def note(name: str) -> None:
            own = f"use $${name} to pass it to the container"
            message = f"the variable {name} is not set: defaulting to an empty string; {own}"
            self.found[name, location] = StackDiagnostic(location, "", message, is_remark=True, variable=name)

        return note

    def callback_in(self, file: str, line: int) -> MissingVariableCallback:
        return self.callback_for(SourceLocation(file, line))


def _read(file: _StackFile, stdin: Callable[[], TextIO]) -> str:
    """Read and decode a stack file or stdin, enforcing the size limit."""
    where = f"{file.named_at}: " if file.named_at else ""
    try:
        if file.name != "-":
            with file.path.open("rb") as source:
                data: bytes | str = source.read(MAX_FILE_BYTES + 1)
        else:
            stream = stdin()
            data = (stream.buffer if isinstance(stream, io.TextIOWrapper) else stream).read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise LimitError(f"{where}stack file {file.name} is larger than {MAX_FILE_BYTES >> 20} MiB: shorten it")
        return decode_text(data) if isinstance(data, bytes) else data
    except OSError as error:
        raise invalid(f"{where}cannot read stack file {file.name}: {error.strerror}") from error
    except UnicodeError as error:
        raise invalid(f"{where}cannot read stack file {file.name}: {error}") from error
    except ValueError as error:  # a path with a NUL character
        raise invalid(f"{where}cannot read stack file {file.name!r}: {error}") from error
