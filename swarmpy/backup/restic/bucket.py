"""Checks that an S3 bucket exists. restic would create a missing bucket, but without versioning or object lock."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from swarmpy.errors import precondition
from swarmpy.model.storage.backup_target import S3, RepositoryAccess, TargetCredentials, target_kind
from swarmpy.outbound_http import HttpRequestError, open_request
from swarmpy.security.tls_client import client_context

_TIMEOUT_S: Final = 30.0
_QUERY: Final = "max-keys=1"
_DEFAULT_REGION: Final = "us-east-1"


async def check_bucket_exists(access: RepositoryAccess, environ: Mapping[str, str]) -> None:
    """Raise FAILED_PRECONDITION if an S3 target's bucket does not exist. restic reports any other error response."""
    if target_kind(access.url) != S3:
        return
    parts, credentials = urlsplit(access.url), access.credentials
    bucket = parts.path.split("/")[1]
    try:
        async with open_request(
            f"{parts.scheme.partition('+')[2] or 'https'}://{parts.netloc}/{bucket}/?{_QUERY}",
            None,
            _signed_headers(parts.netloc, f"/{bucket}/", credentials, datetime.now(UTC)),
            environ=environ,
            timeout_s=_TIMEOUT_S,
            create_tls_context=partial(client_context, ca_pem=credentials.ca_certificate or None),
        ) as response:
            status = response.status
    except HttpRequestError as error:
        raise precondition(f"{access.url}: cannot check that the bucket exists: {error}") from error
    if status == HTTPStatus.NOT_FOUND:
        raise precondition(f"{access.url}: bucket {bucket} does not exist; create the bucket, or correct the URL")


def _signed_headers(host: str, path: str, credentials: TargetCredentials, now: datetime) -> dict[str, str]:
    """Return the headers of a GET request with AWS Signature Version 4."""
    timestamp, no_payload = f"{now:%Y%m%dT%H%M%SZ}", hashlib.sha256().hexdigest()
    headers = {"host": host, "x-amz-content-sha256": no_payload, "x-amz-date": timestamp}
    names, lines = ";".join(headers), (f"{name}:{value}" for name, value in headers.items())
    request = "\n".join(("GET", path, _QUERY, *lines, "", names, no_payload))
    scope = (f"{now:%Y%m%d}", credentials.region or _DEFAULT_REGION, "s3", "aws4_request")
    text = "\n".join(("AWS4-HMAC-SHA256", timestamp, "/".join(scope), hashlib.sha256(request.encode()).hexdigest()))
    signature = f"AWS4{credentials.password}".encode()
    for part in (*scope, text):
        signature = hmac.digest(signature, part.encode(), "sha256")
    fields = f"Credential={credentials.username}/{'/'.join(scope)}, SignedHeaders={names}, Signature={signature.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}
