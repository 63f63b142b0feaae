"""The input of `stack deploy` and `stack plan`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.cli.stack.images import StackImages
    from swarmpy.client import Client
    from swarmpy.stack.configs_secrets import StackConfigOrSecret
    from swarmpy.stack.convert import ConvertedStack


@dataclass(frozen=True)
class DeployRequest:
    """A stack to deploy, and the command's options.

    Attributes:
        data: the stack's secrets and configs, with their contents loaded.
        resolver_factory: creates the `ServiceImageResolver` that resolves image digests and credentials.
        unset_variables: those that the files use, and for which they got an empty string.
    """

    name: str
    desired: ConvertedStack
    data: Sequence[StackConfigOrSecret]
    images: StackImages
    resolver_factory: Callable[[Client], ServiceImageResolver]
    prune: bool = False
    strict: bool = False
    detach: bool = False
    quiet: bool = False
    unset_variables: tuple[str, ...] = ()
