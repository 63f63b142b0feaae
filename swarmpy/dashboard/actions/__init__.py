"""The changes that a user can make from the dashboard. The manager checks the user's permissions for each change."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from swarmpy.dashboard.actions import access, alerts, nodes, operations, services
from swarmpy.dashboard.actions.base import Action
from swarmpy.dashboard.service_forms import environment_flags, settings_flags
from swarmpy.model.states import enum_name
from swarmpy.model.workload.rollout_status import RolloutAction


def build_actions(environ: Mapping[str, str] | None) -> dict[str, Action]:
    """Return the actions by their name in URLs.

    Args:
        environ: locates the user's registry logins. With None no registry is contacted, since the users of a shared
            dashboard must not make it connect to hosts of their choice.
    """
    return {
        "scale": services.scale,
        "restart": services.restart,
        "image": partial(services.change_image, environ),
        "edit-environment": partial(services.edit, environment_flags),
        "edit-settings": partial(services.edit, settings_flags),
        "rollback": services.roll_back,
        "restore": services.restore,
        "rollback-stack": services.roll_back_stack,
        **{enum_name(action): partial(services.control_update, action) for action in RolloutAction if action},
        "create-user": access.create_user,
        "remove-user": access.remove_user,
        "create-token": access.create_token,
        "revoke": access.revoke_token,
        "add-receiver": alerts.add_receiver,
        "test-receiver": alerts.send_test,
        "remove-receiver": alerts.remove_receiver,
        "mute": alerts.mute,
        "unmute": alerts.unmute,
        "cancel-operation": operations.cancel,
        "drain": nodes.drain,
        "activate": nodes.activate,
    }
