"""The stored certificates of routes. No API returns them.

The API writes `Certificate.renewals_requested`, and the leader's certificate loop writes everything else.

A `source` identifies where a certificate comes from: `internal`, `secret:<payload id>` or `acme:<directory URL>`.
Every `sealed_key` is a PEM key, encrypted with the cluster's `data_key`. Times are Unix times.
"""

from typing import Final

from swarmpy.model.base import Model

INTERNAL_ROOT: Final = "internal-root"
ACME_ACCOUNT: Final = "acme-account"
"""The ids of the two `IssuerKey` rows: the internal root CA and the ACME account."""


class IssuerKey(Model, frozen=True):
    """A stored private key that is used to get certificates for routes.

    It is the key of the internal root CA (with `cert_pem`) or of the ACME account (with its JWK `thumbprint`).
    """

    id: str
    sealed_key: bytes
    version: int = 0
    cert_pem: bytes = b""
    thumbprint: str = ""


class PendingOrder(Model, frozen=True):
    """An ACME order. It is stored before it is sent, so while `url` is empty the CA may not have received it."""

    source: str
    sealed_key: bytes
    url: str = ""
    placed_at: float = 0.0


class IssuanceFailure(Model, frozen=True):
    """The last of `count` consecutive failures to get a certificate from `source`.

    `settings` is a digest of the settings that were used; changing those settings ends the back-off. The digest is
    empty if the CA chose `retry_at`.
    """

    source: str
    problem: str
    fix: str = ""
    count: int = 1
    since: float = 0.0
    retry_at: float = 0.0
    settings: str = ""


class Certificate(Model, frozen=True):
    """The current certificate of the host name `id`, if it has one, and the progress of getting the next.

    `unused_since` is 0 while a route needs the certificate.

    Three counters track the renewals that users request. When the leader starts such a renewal, it discards any order
    in progress and copies `renewals_requested` to `renewals_started`. When it stores the next certificate, it copies
    `renewals_started` to `renewals_completed`.
    """

    id: str
    version: int = 0
    source: str = ""
    chain_pem: bytes = b""
    sealed_key: bytes = b""
    issuer: str = ""
    expires_at: float = 0.0
    renew_at: float = 0.0
    order: PendingOrder | None = None
    failure: IssuanceFailure | None = None
    unused_since: float = 0.0
    renewals_requested: int = 0
    renewals_started: int = 0
    renewals_completed: int = 0


class ChallengeRecord(Model, frozen=True):
    """A DNS-01 challenge TXT record that may exist in the zone. It belongs to the certificate order for `host`."""

    name: str
    value: str
    host: str
    order_url: str


class DnsZone(Model, frozen=True):
    """The challenge records that the swarm has added to the DNS zone `id`, and the result of the last provider check.

    `checked_version` identifies the DNS provider and credentials last checked. `check_at` is when to check again.
    """

    id: str
    version: int = 0
    records: tuple[ChallengeRecord, ...] = ()
    checked_version: str = ""
    check_at: float = 0.0
    failure: IssuanceFailure | None = None
