"""The update settings that a request of Docker's API omits."""

from __future__ import annotations

from swarmpy.docker_json.extension_fields import mark_omitted_settings
from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.service_request import parse_service_request
from swarmpy.model.spec.service_spec import OmittedSettings


def test_a_new_service_records_that_it_has_chosen_every_setting() -> None:
    config = {"Order": "stop-first", "FailureAction": "pause"}
    template = {"ContainerSpec": {"Image": "app"}}
    body = JsonObject({"Name": "web", "TaskTemplate": template, "UpdateConfig": config, "RollbackConfig": config})
    assert mark_omitted_settings(parse_service_request(body), body).omitted == OmittedSettings(
        update_order=False, update_failure_action=False, rollback_order=False
    )
