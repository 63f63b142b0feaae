"""TLS client contexts."""

from __future__ import annotations

import shutil
import ssl

import certifi

from swarmpy.security.tls_client import client_context, shared_client_context


def test_servers_are_verified_without_the_strict_checks_of_newer_pythons():
    context = client_context()
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT


def test_the_shared_context_is_reused_until_the_system_cas_change(tmp_path, monkeypatch):
    (bundle := tmp_path / "bundle.pem").touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    context, changed_ns = shared_client_context(), bundle.stat().st_ctime_ns
    assert shared_client_context() is context
    assert (context.verify_mode, context.cert_store_stats()["x509_ca"]) == (ssl.CERT_REQUIRED, 0)
    while bundle.stat().st_ctime_ns == changed_ns:  # a file system's clock is coarse
        shutil.copy(certifi.where(), bundle)
    assert shared_client_context().cert_store_stats()["x509_ca"]
