"""Selection of the root CA that issues node certificates, including during a root rotation."""

from __future__ import annotations

import math
from dataclasses import dataclass

from swarmpy.model.cluster.cluster import RootCA
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import RootCaKeyPair, issue


@dataclass(frozen=True)
class Issuer:
    """The root CA that currently issues certificates.

    `cross_pem`, if not empty, is a cross-signed certificate that is appended for nodes that still trust the previous
    root.
    """

    root: RootCaKeyPair
    cross_pem: bytes
    digest: str

    def issue_certificate(
        self, csr_pem: bytes, name: CertificateSubject, *, now_s: float, lifetime_s: float, backdate_s: float = math.inf
    ) -> bytes:
        """Issue a certificate and append `cross_pem`. See `x509.issue` for arguments and errors."""
        return (
            issue(self.root, csr_pem, name, now_s=now_s, lifetime_s=lifetime_s, backdate_s=backdate_s) + self.cross_pem
        )


def current_issuer(root_ca: RootCA, *, takes_chain: bool = True) -> Issuer:
    """Return the current issuer: the new root during a rotation, otherwise the cluster's root.

    Args:
        takes_chain: False for an outdated node that accepts only certificates signed directly by its trusted root. It
            must still be able to renew its certificate.
    """
    root = root_ca.next if root_ca.next is not None and takes_chain else root_ca
    return Issuer(RootCaKeyPair(root.cert_pem.encode(), root.key_pem.encode()), root.cross_pem.encode(), root.digest)
