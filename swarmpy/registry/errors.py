"""Registry error types, and translation of HTTP error responses to messages. Pure."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason
from swarmpy.util import lenient_json

TOO_MANY_REQUESTS: Final = 429
DENIED_CODES: Final = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)
PRIVATE_IMAGE_CODES: Final = (*DENIED_CODES, Code.NOT_FOUND)
"""The error codes of an anonymous request for a private image. Some registries use NOT_FOUND to hide that it exists."""
MAX_RETRY_AFTER_S: Final = 60.0
"""The longest Retry-After that is honored. For a longer one, the error is raised to the caller."""


class RegistryError(SwarmError):
    """A failed registry request.

    Args:
        status: the HTTP status, 0 if there was no response.
        again: whether retrying in a few seconds may succeed.
        retry_after_s: the delay that the registry requested, or None.
    """

    def __init__(
        self, code: Code, message: str, *, status: int = 0, again: bool = False, retry_after_s: float | None = None
    ) -> None:
        super().__init__(code, message, retryable=again)
        self.status = status
        self.should_retry = again and (retry_after_s is None or retry_after_s <= MAX_RETRY_AFTER_S)
        self.retry_after_s = retry_after_s


class RegistryTlsError(RegistryError):
    """TLS with `host` failed. `problem` is the message without the fix, which is to change a setting of the node."""

    def __init__(self, host: str, problem: str, fix: str) -> None:
        super().__init__(Code.FAILED_PRECONDITION, f"{problem}: {fix}")
        self.host = host
        self.problem = problem


class UntrustedCertificateError(RegistryTlsError):
    """A registry's TLS certificate is not trusted. The client must not fall back to plain HTTP."""


class _ErrorEntry(msgspec.Struct, frozen=True):
    code: str = ""
    message: str = ""


class _ErrorResponse(msgspec.Struct, frozen=True):
    errors: tuple[_ErrorEntry, ...] = ()


def _error_entries(body: bytes) -> tuple[_ErrorEntry, ...]:
    try:
        return lenient_json.decode(body, _ErrorResponse).errors
    except msgspec.MsgspecError:
        return ()


def error_message(body: bytes) -> str:
    """Return the first error message in a registry's response body, or an empty string."""
    text = next((row.message or row.code for row in _error_entries(body) if row.message or row.code), "")
    return " ".join(text.split())[:200]


def is_manifest_unknown(body: bytes) -> bool:
    return any(row.code == "MANIFEST_UNKNOWN" for row in _error_entries(body))


def vanished_error(image: str) -> RegistryError:
    """Return the error for an image digest that the registry has confirmed to be missing from the repository."""
    message = (
        f"the registry does not have {image} (manifest unknown): it may have deleted the digest when its tag moved"
    )
    error = RegistryError(Code.NOT_FOUND, message, status=404)
    error.reason = Reason.IMAGE_VANISHED
    return error


def status_error(
    status: int, *, host: str, what: str, body: bytes = b"", authenticated: bool = False, wait_s: float | None = None
) -> RegistryError:
    """Build the error for an HTTP error status. `what` describes the resource, such as `the manifest of web:1`."""
    reason = error_message(body)
    detail = f" ({reason})" if reason else ""
    if status == 401 and authenticated:
        message = f"{host} rejected the credentials for {what}{detail}: log in again with `swarmpy login {host}`"
        return RegistryError(Code.UNAUTHENTICATED, message, status=status)
    if status == 401:
        message = f"{host} requires a login for {what}, or does not have it{detail}: use `swarmpy login {host}`"
        return RegistryError(Code.UNAUTHENTICATED, message, status=status)
    if status == 403:
        who = "this user" if authenticated else "anonymous users"
        message = f"{host} denies {who} access to {what}{detail}: ask its owner for access, or log in as another user"
        return RegistryError(Code.PERMISSION_DENIED, message, status=status)
    if status == 404:
        message = f"{host} does not have {what}{detail}: check the name and the tag"
        return RegistryError(Code.NOT_FOUND, message, status=status)
    if status == TOO_MANY_REQUESTS:
        pause = f"; retry after {wait_s:g} s" if wait_s is not None else ""
        fix = "log in for a higher limit and, for a service, deploy with `--with-registry-auth`"
        if authenticated:
            fix = "use an account with a higher limit"
        message = f"{host} rate-limited the request for {what} (too many requests){detail}{pause}: wait, or {fix}"
        return RegistryError(Code.RESOURCE_EXHAUSTED, message, status=status, again=True, retry_after_s=wait_s)
    if status >= 500 or status == 408:
        message = f"{host} cannot serve {what} right now: HTTP status {status}{detail}"
        return RegistryError(Code.UNAVAILABLE, message, status=status, again=status != 501, retry_after_s=wait_s)
    return RegistryError(
        Code.FAILED_PRECONDITION, f"{host} returned HTTP status {status} for {what}{detail}", status=status
    )


def truncated_error(host: str, what: str, got_bytes: int, size_bytes: int | None) -> RegistryError:
    """Return the error for a body that ends early."""
    of = f" of {size_bytes}" if size_bytes is not None else ""
    message = f"{host} interrupted the transfer of {what} after {got_bytes}{of} bytes"
    return RegistryError(Code.UNAVAILABLE, message, again=True)


def too_long_error(host: str, what: str, limit_bytes: int) -> RegistryError:
    return RegistryError(Code.CORRUPT, f"{host} sent more than the {limit_bytes} bytes allowed for {what}")


def digest_mismatch_error(host: str, what: str, expected: str, actual: str) -> RegistryError:
    """Return the error for content that does not match its digest."""
    message = f"digest mismatch for {what} from {host}: got {actual}, expected {expected}; the content was discarded"
    return RegistryError(Code.CORRUPT, message)
