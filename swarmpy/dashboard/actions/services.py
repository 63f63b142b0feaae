"""The actions on services and stacks."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.cli.session import Session
from swarmpy.client import Client, Code, Runtime, ServiceFilter, ServiceSpec, SwarmError
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.dashboard.actions.base import Form, Panel, ask_first, review_digest
from swarmpy.dashboard.service_forms import FlagValue, apply_flags, update_command
from swarmpy.dashboard.status import update_badge
from swarmpy.deploy.image_resolver import ResolveImagePolicy, ServiceImageResolver
from swarmpy.errors import invalid, precondition
from swarmpy.model.spec.service_spec import STACK_LABEL, with_replicas
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.service import Service
from swarmpy.util.units import is_whole_number

MAX_NUMBER: Final = 2**31 - 1
MAX_REVISION: Final = 2**63 - 1


def _number(form: Form, name: str, maximum: int) -> int:
    text = form.get(name, "").strip()
    if not is_whole_number(text) or int(text) > maximum:
        raise invalid(f"{name} must be a whole number from 0 to {maximum}")
    return int(text)


async def scale(client: Client, service_id: str, form: Form) -> list[str] | Panel:
    replicas = _number(form, "replicas", MAX_NUMBER)
    spec = (await client.services.get(service_id)).service.spec
    check = await client.services.check(replace(spec, mode=with_replicas(spec.mode, replicas)))
    if refused := [problem.message for problem in check.conflicts if problem.path == "mode.replicas"]:
        raise precondition(refused[0])
    if panel := ask_first(form, [*check.warnings, *check.notes], "Scale"):
        return panel
    written = await client.services.scale(service_id, replicas)
    return [f"Scaling {written.service.name} to {replicas}", *written.warnings]


async def restart(client: Client, service_id: str, form: Form) -> list[str] | Panel:
    if panel := ask_first(form, await client.services.preview(service_id, "restart"), "Restart"):
        return panel
    written = await client.services.restart(service_id)
    verb = "Running" if written.service.spec.mode.kind.is_job else "Restarting"
    return [f"{verb} {written.service.name}", *written.warnings]


async def change_image(
    environ: Mapping[str, str] | None, client: Client, service_id: str, form: Form
) -> list[str] | Panel:
    """Change a service's image, and pin its digest as `service update` does, with the user's registry logins."""
    image = form.get("image", "").strip()
    if not image:
        raise invalid("enter an image, such as nginx:1.27")
    current = (await client.services.get(service_id)).service.spec
    if current.task.runtime is not Runtime.CONTAINER:
        raise invalid("this service runs a plain process, which has no image")
    warnings, pinned = io.StringIO(), image
    if environ is not None:
        session = Session(out=warnings, err=warnings, environ=environ)
        resolver = ServiceImageResolver(session, session.environ, client, ResolveImagePolicy.ALWAYS, with_auth=False)
        pinned = (await resolver.resolve_again(_with_image(image, current), current)).task.container.image
    elif "@" not in image:
        warnings.write("The tag is not pinned to a digest, so nodes may run different versions of the image.")
    check = await client.services.check(_with_image(pinned, current))
    if panel := ask_first(form, [*warnings.getvalue().splitlines(), *check.warnings, *check.notes], "Update"):
        return panel
    written = await client.services.modify(service_id, partial(_with_image, pinned))
    return [f"Updating {written.service.name} to {image}", *written.warnings]


def _with_image(image: str, spec: ServiceSpec) -> ServiceSpec:
    return replace(spec, task=replace(spec.task, container=replace(spec.task.container, image=image)))


async def _unchanged_service(client: Client, service_id: str, form: Form) -> Service:
    """Return the service. Raise an error if its spec has changed since the user was shown the form."""
    revision = _number(form, "revision", MAX_REVISION)
    service = (await client.services.get(service_id)).service
    if service.spec_revision != revision:
        raise _changed_since_opened(f"service {service.name}")
    return service


def _changed_since_opened(what: str) -> SwarmError:
    return SwarmError(Code.OUT_OF_SEQUENCE, f"{what} has changed since this dialog opened: close it and try again")


async def edit(
    to_flags: Callable[[ServiceSpec, Form], Iterable[FlagValue]], client: Client, service_id: str, form: Form
) -> list[str] | Panel:
    """Preview or apply the change that a form makes to a service.

    The change is applied only if the digest in the form shows that the user has previewed this same change. If the
    service has changed since the form was opened, only the user's own edits are applied to it.
    """
    service = (await client.services.get(service_id)).service
    flags = list(to_flags(service.editable_spec, form))
    spec, command = apply_flags(service.spec, flags), update_command(service.name, flags)
    if not (changes := diff_specs(service.spec, spec, networks={})):
        raise invalid("nothing has changed: edit at least one field")
    digest = review_digest(command, changes)
    if form.get("reviewed") == digest:
        written = await client.services.update(service, spec)
        return [f"Updating {service.name}", *written.warnings]
    check = await client.services.check(spec)
    if check.refusals:
        raise SwarmError(
            Code.PERMISSION_DENIED, "\n".join(f"not allowed: {refusal.message}" for refusal in check.refusals)
        )
    warnings = [*check.warnings, *check.notes]
    if service.spec_revision != _number(form, "revision", MAX_REVISION):
        warnings.append("The service has changed since you opened this form. Only what is listed above changes now.")
    if service.stack:
        warnings.append(f"The next deploy of the stack {service.stack} undoes this, unless you also change its file.")
    if update_badge(service):
        warnings.append("An update of this service has not finished. This change builds on its new version.")
    values = {"changes": changes, "effect": _effect(service.spec, spec), "warnings": warnings}
    return Panel("panels/preview.html", values | {"command": command, "digest": digest})


def _effect(old: ServiceSpec, new: ServiceSpec) -> str:
    if new.mode.kind.is_job:
        return "The job's next run uses this." if new.mode.schedule else "The job runs again now."
    if replaces_tasks(old, new):
        return "The tasks are replaced according to the update policy. You can roll back afterwards."
    if old.task.placement != new.task.placement:
        return "Only tasks on nodes that no longer match are replaced."
    return "The tasks keep running."


async def roll_back(client: Client, service_id: str, form: Form) -> list[str] | Panel:
    service = await _unchanged_service(client, service_id, form)
    if panel := ask_first(form, await client.services.preview(service_id, "rollback"), "Roll back"):
        return panel
    written = await client.services.rollback(service)
    return [f"Rolling back {service.name}", *written.warnings]


async def restore(client: Client, service_id: str, form: Form) -> list[str] | Panel:
    version = _number(form, "version", MAX_NUMBER)
    service = await _unchanged_service(client, service_id, form)
    if panel := ask_first(form, await client.services.preview(service_id, "rollback", to=version), "Roll back"):
        return panel
    written = await client.services.rollback(service, to=version)
    return [f"Rolling {service.name} back to version {version}", *written.warnings]


async def roll_back_stack(client: Client, service_id: str, form: Form) -> list[str] | Panel:
    """Undo the latest deploy of a service's stack.

    The URL identifies the stack by one of its services, because a stack's name may not be safe in a URL.
    """
    revision = _number(form, "revision", MAX_REVISION)
    stack = (await client.services.get(service_id)).service.stack
    members = await client.services.list(ServiceFilter(labels={STACK_LABEL: stack}))
    if any(member.service.spec_revision > revision for member in members):
        raise _changed_since_opened(f"stack {stack}")
    if panel := ask_first(form, await client.services.preview(service_id, "rollback-stack"), "Roll back"):
        return panel
    steps = await client.services.rollback_stack(stack)
    messages = [note for step in steps for note in step.notes]
    if all(step.skip_reason for step in steps):
        raise precondition("\n".join(("no service was rolled back", *messages)))
    return [f"Rolling back {stack}", *messages]


async def control_update(action: RolloutAction, client: Client, service_id: str, form: Form) -> list[str]:
    service, services = await _unchanged_service(client, service_id, form), client.services
    request, verb = {
        RolloutAction.PAUSE: (services.pause, "Pausing"),
        RolloutAction.RESUME: (services.resume, "Resuming"),
        RolloutAction.PROMOTE: (services.promote, "Promoting"),
        RolloutAction.ABORT: (services.abort, "Aborting"),
    }[action]
    await request(service.id)
    return [f"{verb} the update of {service.name}"]
