"""A store of named file descriptors, which keeps them open while the processes that use them restart."""

from __future__ import annotations

import os

from swarmpy.linux.json_request import Request, RequestError

_MAX_NAME_LENGTH = 64
# The name prefix of the socket that holds a locked node's key. That socket is kept until this process exits.
_NODE_KEY_PREFIX = "key/"


class DescriptorStore:
    """Holds file descriptors by name for the supervisor's clients, which send `keep`, `kept` and `retain` requests."""

    def __init__(self) -> None:
        self._descriptors: dict[str, int] = {}

    def store(self, request: Request) -> None:
        """Store the request's descriptor under its name, unless that name is already taken."""
        name, fd = request.get_str("name", longest=_MAX_NAME_LENGTH), request.take_fd()
        if self._descriptors.setdefault(name, fd) != fd:
            os.close(fd)
        request.respond_ok()

    def fetch(self, request: Request) -> None:
        """Reply with a copy of the descriptor stored under the requested name."""
        name = request.get_str("name", longest=_MAX_NAME_LENGTH)
        if name not in self._descriptors:
            raise RequestError("not_found", f"no socket is stored as {name!r}")
        request.respond({"ok": True}, [self._descriptors[name]])

    def retain(self, request: Request) -> None:
        """Close all descriptors except those that the request names and the one that holds a locked node's key.

        An unused descriptor must be closed, because it keeps its kernel resources alive.
        """
        for name in self._descriptors.keys() - set(request.get_str_list("names")):
            if not name.startswith(_NODE_KEY_PREFIX):
                os.close(self._descriptors.pop(name))
        request.respond_ok()

    def detach_all(self, *, with_key: bool = False) -> dict[str, int]:
        """Remove and return the descriptors to hand over to the next supervisor.

        Unless `with_key` is set, the descriptor that holds a locked node's key is closed instead, so that the node must
        be unlocked again.
        """
        detached = {
            name: fd for name, fd in self._descriptors.items() if with_key or not name.startswith(_NODE_KEY_PREFIX)
        }
        for name in detached:
            del self._descriptors[name]
        self.close()
        return detached

    def inherit(self, name: str, fd: int) -> None:
        """Store a descriptor handed over by the previous supervisor."""
        self._descriptors[name] = fd

    def close(self) -> None:
        """Close all stored descriptors."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])

    def __len__(self) -> int:
        return len(self._descriptors)
