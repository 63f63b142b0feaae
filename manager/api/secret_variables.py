"""Checks of the secrets that services get as environment variables."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarmpy.errors import InvalidSpecError, Problem, SwarmError, invalid
from swarmpy.manager.access.visibility import may_see, unfiltered, visible
from swarmpy.manager.policy.quotes import read_secret
from swarmpy.manager.store.tables import SECRETS, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.payloads import split_payload_id
from swarmpy.model.spec.secret_variables import (
    MAX_TOTAL_BYTES,
    reference_texts,
    secret_variables,
    variable_name,
    variable_value,
)
from swarmpy.model.spec.service_spec import ServiceSpec


def variable_problems(view: StoreView, spec: ServiceSpec) -> Iterator[Problem]:
    """Yield a problem for each secret whose value cannot be put in an environment variable.

    Check the caller's access to the secrets before calling this.
    """
    view, total_bytes = unfiltered(view), 0
    for number, reference in enumerate(spec.task.container.secrets):
        row = view.get(SECRETS, split_payload_id(reference.payload)[0]) if variable_name(reference) else None
        # Compare the names, because in a dry run the version id is not validated. It could point to another secret,
        # which the caller must learn nothing about.
        if row is not None and row.name == reference.source and (data := read_secret(view, reference.payload)):
            try:
                total_bytes += len(variable_value(reference, data).encode())
            except SwarmError as error:
                yield Problem(f"task.container.secrets[{number}]", error.message)
    if total_bytes > MAX_TOTAL_BYTES:
        size = f"{total_bytes} bytes, but the maximum is {MAX_TOTAL_BYTES}"
        yield Problem("task.container.env", f"the variables from secrets have {size}: mount the large ones as files")


def check_variables(view: StoreView, before: ServiceSpec | None, spec: ServiceSpec, deploy_id: str) -> list[str]:
    """Check a spec's environment variables from secrets, and return warnings about its new variables.

    The spec's secret versions must already be pinned.

    Raises:
        InvalidSpecError: a variable cannot hold its secret.
        SwarmError: INVALID_ARGUMENT if a variable names an existing secret, but would get that name as its value.
    """
    if problems := list(variable_problems(view, spec)):
        raise InvalidSpecError(problems)
    container, earlier = spec.task.container, (before or ServiceSpec()).task.container
    warnings = []
    for name, reference in secret_variables(container).items():
        data = b"" if reference in earlier.secrets else read_secret(unfiltered(view), reference.payload) or b""
        if data.endswith(b"\n") and data.count(b"\n") == 1:
            warnings.append(
                f"secret {reference.source} ends with a newline, and so does the variable {name}: if that is not "
                "meant, write the secret with printf instead of echo"
            )
    texts = {} if deploy_id else reference_texts(entry for entry in container.env if entry not in earlier.env)
    for name, secret in texts.items():  # `stack deploy` checks these itself, with the file and line
        fix = f"use --secret source={secret},env={name}"
        message = f"the variable {name} is plain text, and does not refer to a secret: {fix}"
        if visible(view).find(SECRETS, "name", secret):
            raise invalid(message)
        warnings.append(message)
    return warnings


def check_new_variable_data(view: StoreView, secret_id: str, data: bytes, excluded: Collection[str]) -> None:
    """Raise INVALID_ARGUMENT if a service gets the secret as an environment variable that cannot hold the new data."""
    for service in filter(may_see, unfiltered(view).all(SERVICES)):
        for reference in secret_variables(service.spec.task.container).values():
            if split_payload_id(reference.payload)[0] == secret_id and service.name not in excluded:
                try:
                    variable_value(reference, data)
                except SwarmError as error:
                    raise invalid(f"service {service.name} cannot use the new data: {error.message}") from error
