"""TLS client contexts that accept the same certificates on every supported Python version."""

from __future__ import annotations

import os
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Final

SYSTEM_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""Where Debian, Red Hat and SUSE keep their root certificates."""


def client_context(
    *,
    verify: bool = True,
    ca_file: Path | str = "",
    ca_pem: str | None = None,
    cert_file: Path | str = "",
    key_file: Path | str = "",
) -> ssl.SSLContext:
    """Return a context that verifies servers as Docker does.

    This avoids `ssl.create_default_context`, which since Python 3.13 rejects CA certificates without certain
    extensions. Many private CAs lack those extensions.

    Args:
        ca_file, ca_pem: the CAs to trust instead of the system's. An intermediate CA is enough.
        cert_file, key_file: the client certificate and its key. `cert_file` may contain both.

    Raises:
        OSError: a file cannot be read or is malformed.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif ca_file or ca_pem is not None:
        context.load_verify_locations(cafile=ca_file or None, cadata=ca_pem)
    elif bundle := fallback_bundle():
        context.load_verify_locations(bundle)
    else:
        context.load_default_certs()
    if cert_file:
        context.load_cert_chain(cert_file, key_file or None)
    return context


def shared_client_context() -> ssl.SSLContext:
    """Return a context that trusts the system's CAs. The caller must not change it.

    Loading the CAs takes 30 ms or more, so the context is reused until their files change.
    """
    paths = ssl.get_default_verify_paths()
    files = filter(None, (paths.cafile, paths.capath, fallback_bundle()))
    return _context_for(tuple((path, Path(path).stat().st_ctime_ns) for path in files))


@lru_cache(maxsize=1)
def _context_for(change_times: tuple[tuple[str, int], ...]) -> ssl.SSLContext:
    return client_context()


def fallback_bundle() -> str:
    """Return the distribution's CA bundle if OpenSSL has no default CA paths, as in the release archive; else ""."""
    paths = ssl.get_default_verify_paths()
    if paths.cafile or paths.capath or os.environ.keys() & {paths.openssl_cafile_env, paths.openssl_capath_env}:
        return ""
    return next(filter(os.path.exists, SYSTEM_BUNDLES), "")
