"""The Python client's API reference, generated from its signatures and docstrings."""

from __future__ import annotations

import enum
import functools
import importlib
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Callable, Iterator
from typing import Any, Final

import swarmpy.client
import swarmpy.deploy
from scripts.docs.markdown import page, prose, section_entries, table

_INTRODUCTION: Final = """# Python API

These are the calls and types of `swarmpy.client` and `swarmpy.deploy`. For examples, error handling and timeouts, see
[Python client](client.md). Import each type from `swarmpy.client`,
except those under [swarmpy.deploy](#swarmpydeploy)."""
_OTHER_TYPES_INTRODUCTION: Final = """## Other types

The calls above also take or return these types. Their names are public, for annotations and `isinstance`. Their fields
and methods are public only where the manual shows them."""
_OTHER_TYPES: Final = """
    AuditPage BackupPoint BackupStatus BackupTarget CallerIdentity CertificateStatus ClientTransport Clock Cluster
    ClusterSpec Config ContainerAttachment ContainerConfig ContainerFigures ContainerProcess ContainerSession
    CreatedBundle CreatedToken DrainImpact DryRunResult EdgeNodeStatus FileChange FileDefaults FileStat FileTree
    FoundImage HistoryEntry ImageBlob ImageDetail ImageUpload Issuer JoinTokens KnownNetworks LocalImage LocalVolume
    LostData MeshImpact Network Node NodeClient NodeDescription NodeEvent NodeStats NodeVerdict OmittedSettings
    PathLocations PendingLogin PlanRequest PullStep PulledImage RegisteredImage RegistryAuth RemovedImages
    RepositoryAccess RestartRule RouteStatus RunningTask SavedBackup Secret Service ServiceStats ServiceVersion
    SlotProgress SourceRevision SpecCheck StackDeploy StackObject StackRestorePlan StackRollbackStep StatsPoint
    SwarmImage SwarmImageStatus TargetAccess Task TaskConnection TaskSession TaskStats Token TransferPlan
    UnsavedDatabase Upgrade UpgradeArchive UploadResult User VersionDiff VolumeTransfer
"""
"""The exported types whose fields the page leaves out, because each field that it shows must keep working."""
_MAX_LINE: Final = 80
_SECTION: Final = re.compile(r"(Args|Attributes|Raises|Returns|Yields):\n")


def render() -> str:
    client, blocking = swarmpy.client.Client, swarmpy.client.BlockingClient
    blocks = [_INTRODUCTION, *_describe_calls("Client", client), *_describe_calls("BlockingClient", blocking)]
    for name, member in vars(client).items():
        if isinstance(member, functools.cached_property) and not name.startswith("_"):
            blocks += _describe_calls(f"client.{name}", _find_class(member.func.__annotations__["return"]))
    blocks += (*_describe_deploy(), "## Types")
    others = {name: getattr(swarmpy.client, name) for name in _OTHER_TYPES.split()}
    for name in sorted(swarmpy.client.__all__):
        value = getattr(swarmpy.client, name)
        if value not in (client, blocking) and name not in others:
            blocks += (f"### {name}", _code(_definition(value)), *_docstring(value))
    summaries = ((f"`{name}`", prose((value.__doc__ or "").partition("\n\n")[0])) for name, value in others.items())
    return page([*blocks, _OTHER_TYPES_INTRODUCTION, table(("Type", "Description"), summaries)])


def _describe_deploy() -> Iterator[str]:
    call = swarmpy.deploy.deploy_stack
    yield from ("## swarmpy.deploy", "### deploy_stack", _code(_signature(call.__name__, call, {})), *_docstring(call))
    for cls in (swarmpy.deploy.DeployOptions, swarmpy.deploy.DeploySummary):
        yield from (f"### {cls.__name__}", _code(_definition(cls)), *_docstring(cls))
    yield from _describe_calls("DeployListener", swarmpy.deploy.DeployListener)


def _find_class(name: str) -> type:
    """Resolve an annotation by name, since `Client` imports these classes only for type checkers."""
    for info in pkgutil.walk_packages(swarmpy.client.__path__, "swarmpy.client."):
        found = vars(importlib.import_module(info.name)).get(name)
        if isinstance(found, type) and found.__module__ == info.name:
            return found
    raise LookupError(f"no module of swarmpy.client defines the class {name}")


def _describe_calls(heading: str, cls: type) -> Iterator[str]:
    yield f"## {heading}"
    yield from _docstring(cls)
    for name in dict.fromkeys(name for base in cls.__mro__ for name in vars(base) if not name.startswith("_")):
        member = getattr(cls, name)
        if inspect.isfunction(member) or inspect.ismethod(member):
            yield f"### {heading.removeprefix('client.')}.{name}"
            yield _code(_signature(name, member, _type_arguments(cls)))
            yield from _docstring(member)


def _type_arguments(cls: type) -> dict[str, str]:
    """Return the name of the type that a class gives each type variable of its generic bases."""
    return {
        variable.__name__: argument.__name__
        for base in getattr(cls, "__orig_bases__", ())
        for variable, argument in zip(base.__origin__.__parameters__, base.__args__, strict=True)
    }


def _signature(name: str, function: Callable[..., Any], type_arguments: dict[str, str]) -> str:
    def resolve(annotation: str) -> str:
        return re.sub(r"\w+", lambda word: type_arguments.get(word[0], word[0]), annotation.replace("builtins.", ""))

    signature = inspect.signature(function)
    parameters: list[str] = []
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not any(text.startswith("*") for text in parameters):
            parameters.append("*")
        if parameter.name != "self":
            bare = parameter.replace(default=parameter.empty, annotation=parameter.empty)
            parameters.append(f"{bare}: {resolve(parameter.annotation)}{_default(parameter.default)}")
    start = f"{'async ' if inspect.iscoroutinefunction(function) else ''}def {name}("
    end = f") -> {resolve(signature.return_annotation)}"
    one_line = start + ", ".join(parameters) + end
    return one_line if len(one_line) <= _MAX_LINE else "\n".join([start, *(f"    {p}," for p in parameters), end])


def _default(value: object) -> str:
    if value is inspect.Parameter.empty:
        return ""
    if isinstance(value, enum.Enum):
        return f" = {type(value).__name__}.{value.name}"
    is_literal = isinstance(value, int | float | str | bytes | None) or value == ()
    return f" = {value!r}".replace("'", '"') if is_literal else " = ..."


def _definition(cls: type) -> str:
    if issubclass(cls, enum.Enum):
        return "\n".join([f"class {cls.__name__}(Enum):", *(f"    {member.name}" for member in cls)])
    parameters = inspect.signature(cls).parameters.values()
    fields = (f"    {field.name}: {_annotation(field.annotation)}{_default(field.default)}" for field in parameters)
    return "\n".join([f"class {cls.__name__}:", *fields])


def _annotation(annotation: object) -> str:
    """Return an annotation without module names."""
    text = getattr(annotation, "__forward_arg__", annotation)
    return re.sub(r"\b(?:[a-z_]\w*\.)+", "", text if isinstance(text, str) else inspect.formatannotation(text))


def _docstring(value: object) -> Iterator[str]:
    """Convert a Google-style docstring to Markdown blocks."""
    for paragraph in inspect.cleandoc(value.__doc__ or "").split("\n\n"):
        if section := _SECTION.match(paragraph):
            entries = section_entries(paragraph[section.end() :])
            yield f"**{section[1]}**"
            yield "\n".join("- " + prose(re.sub(r"^([\w, ]+):", r"`\1`:", entry)) for entry in entries)
        elif paragraph.startswith("    "):
            yield _code(textwrap.dedent(paragraph))
        else:
            yield prose(paragraph)


def _code(text: str) -> str:
    return f"```python\n{text}\n```"
