"""TLS server contexts for keys that are held in memory."""

from __future__ import annotations

import os
import ssl

from swarmpy.linux import syscalls


def server_context(cert_and_key_pem: bytes) -> ssl.SSLContext:
    """Return a TLS 1.3 server context for a certificate chain and its key.

    The ssl module loads certificates only from files, so this uses a memfd: a locked node's key must never touch the
    disk.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    with os.fdopen(syscalls.memfd_create("identity"), "wb") as file:
        file.write(cert_and_key_pem)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context
