"""The comparison of a service's failed requests before and after a release."""

from swarmpy.model.base import Model


class Release(Model, frozen=True):
    """A change to the versions of a service, or of the services in its stack.

    Attributes:
        id: that of the stack's deploy, or else of the newest version.
        summary: who changed what, and when.
        versions: the version that it gave each service, by service id.
    """

    id: str
    summary: str = ""
    versions: dict[str, int] = {}


class ErrorLimit(Model, frozen=True):
    """The share of a route's requests that failed before a release, and the share above which the release is worse.

    `errors` of `requests` are the evidence that it is worse. They are 0 while there is none.
    """

    address: str
    usual_ratio: float = 0.0
    max_ratio: float = 1.0
    errors: int = 0
    requests: int = 0


class ReleaseWatch(Model, frozen=True):
    """The limits of the service `id`, stored while its latest release is being watched or has broken requests.

    The leader's stats loop is the only writer. `broken_at` is a Unix time, or 0.
    """

    id: str
    release: Release
    limits: tuple[ErrorLimit, ...] = ()
    broken_at: float = 0.0
    version: int = 0

    @property
    def exceeded(self) -> list[ErrorLimit]:
        return [limit for limit in self.limits if limit.errors]
