"""The identity of the shared dashboard's service.

A service that serves any path of the dashboard's host name gets the cookies, tokens and authorization codes of the
dashboard's users. So only admins may change the service, and no other service may have a route on its host.
"""

from typing import Final

from swarmpy.model.spec.service_spec import ServiceSpec

SERVICE_NAME: Final = "swarmpy-dashboard"
SERVICE_LABEL: Final = "swarmpy.dashboard"


def is_dashboard(spec: ServiceSpec) -> bool:
    return spec.name == SERVICE_NAME and SERVICE_LABEL in spec.labels
