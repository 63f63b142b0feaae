"""What a node needs to know about a service, beyond the task's template, to run the task's checks."""

from swarmpy.model.base import Model


class CheckContext(Model, frozen=True):
    """Sent with each task. Its presence means that managers mask a starting task's check output.

    Attributes:
        origins: the scheme and host of the service's routes, such as `https://shop.example.com`, for HTTP checks.
        previous_ports: the previous version's TCP ports, if one of its tasks could respond to this task's check.
    """

    origins: tuple[str, ...] = ()
    previous_ports: tuple[int, ...] = ()
