"""Routes that are moving from one service of a stack to another."""

from swarmpy.model.base import Model
from swarmpy.model.networking.route import RouteSpec


class RouteHandover(Model, frozen=True):
    """The routes that a service has given up, and still serves until their new owners are ready.

    `id` and `name` are the service's. The row outlives the service, so that its routes get a 503 instead of going to
    the service of a shorter path. `revision` is the store revision at which the service last gave up a route.
    """

    id: str
    name: str
    stack: str
    routes: tuple[RouteSpec, ...]
    revision: int
    version: int = 0
