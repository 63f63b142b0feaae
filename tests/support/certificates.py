"""Helpers that put routes, their settings and their secrets into a store, and a signer for fake CAs."""

from __future__ import annotations

import os

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from msgspec.structs import replace

from swarmpy.manager.api.payloads import encrypt_if_secret
from swarmpy.manager.store.tables import CLUSTERS, SECRETS, SERVICES
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.security.x509 import certificate_builder, load_root_key
from tests.support.store import put


async def set_settings(store, edge):
    cluster = store.view().get(CLUSTERS, "c") or Cluster(id="c", feature_level=features.LEVEL)
    await put(store, CLUSTERS, replace(cluster, spec=ClusterSpec(edge=edge)))


async def set_routes(store, *routes):
    await put(store, SERVICES, Service(id="s", spec=ServiceSpec(name="web", routes=routes)))


async def set_secret(store, name, data):
    """Create a secret, or a new version of it."""

    def change(tx):
        stored = tx.get(SECRETS, name) or tx.create(SECRETS, Secret(id=name, spec=SecretSpec(name=name), number=0))
        row = replace(stored, spec=SecretSpec(name=name, data=data), number=stored.number + 1)
        tx.update(SECRETS, encrypt_if_secret(tx, row, os.urandom))

    await store.update(change)


def certificate_for_key(root, key_pem, host, now, lifetime_s):
    issuer = x509.load_pem_x509_certificate(root.cert_pem).subject
    builder = certificate_builder(issuer, issuer, load_root_key(key_pem).public_key(), now, now + lifetime_s)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    return builder.sign(load_root_key(root.key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
