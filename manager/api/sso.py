"""The Sso gRPC service: the admin's calls for issuers, and the anonymous calls of a login."""

from __future__ import annotations

import ssl
from typing import Any, Final, cast

from msgspec.structs import replace

from swarmpy.api.v1 import sso_pb2 as pb
from swarmpy.api.v1 import sso_pb2_grpc
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.manager.api.preconditions import check_version, checked_request_id
from swarmpy.manager.api.resolve import MIN_SPEC_ID_PREFIX, find_named
from swarmpy.manager.api.sso_logins import SsoLogins, secret_purpose
from swarmpy.manager.store.data_key import ensure_data_key
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import SSO_ISSUERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.sso import Issuer, IssuerKind, IssuerSpec, SsoRule
from swarmpy.model.validate.sso import normalize_issuer
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.security import sealing
from swarmpy.security.tls_client import client_context
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_ISSUERS: Final = 16
MAX_SECRET_LENGTH: Final = 4096
_FIXED_FIELDS: Final = ("name", "kind", "url", "audience", "groups_claim")
"""The issuer fields that cannot change, since open sessions were verified against them. Add a new issuer instead."""


class SsoServicer(sso_pb2_grpc.SsoServicer):
    def __init__(self, store: ApiStore, random_bytes: RandomBytes, logins: SsoLogins) -> None:
        self._store, self._random_bytes, self._logins = store, random_bytes, logins

    async def AddIssuer(self, request: pb.AddIssuerRequest, context: Any) -> pb.IssuerResponse:
        request_id, spec = checked_request_id(request), _parse_spec(request.spec, request.client_secret)
        await self._logins.check_issuer(spec)

        def change(tx: Transaction) -> Issuer:
            _check_conflicts(tx, spec)
            issuer = Issuer(id=new_id(self._random_bytes), spec=spec)
            return tx.create(SSO_ISSUERS, self._with_secret(tx, issuer, request.client_secret))

        return pb.IssuerResponse(issuer=_to_proto(await self._store.update(change, request_id=request_id)))

    async def ListIssuers(self, request: pb.ListIssuersRequest, context: Any) -> pb.ListIssuersResponse:
        issuers = sorted(self._store.view().all(SSO_ISSUERS), key=lambda issuer: issuer.name)
        return pb.ListIssuersResponse(issuers=map(_to_proto, issuers))

    async def UpdateIssuer(self, request: pb.UpdateIssuerRequest, context: Any) -> pb.IssuerResponse:
        def change(tx: Transaction) -> Issuer:
            issuer = _find(tx, request.ref)
            check_version(f"issuer {issuer.name}", request.version, issuer.version)
            for field in _FIXED_FIELDS:
                if getattr(spec, field) != getattr(issuer.spec, field):
                    raise invalid(f"the {field} of issuer {issuer.name} cannot change: remove it and add it again")
            if request.HasField("client_secret"):
                issuer = self._with_secret(tx, issuer, request.client_secret)
            return tx.update(SSO_ISSUERS, replace(issuer, spec=spec))

        request_id, stored = checked_request_id(request), _find(self._store.view(), request.ref).spec
        spec = _parse_spec(request.spec, request.client_secret, stored.rules)
        if spec.ca_pem != stored.ca_pem:
            await self._logins.check_issuer(spec)
        return pb.IssuerResponse(issuer=_to_proto(await self._store.update(change, request_id=request_id)))

    async def RemoveIssuer(self, request: pb.RemoveIssuerRequest, context: Any) -> pb.RemoveIssuerResponse:
        def change(tx: Transaction) -> None:
            tx.delete(SSO_ISSUERS, _find(tx, request.ref).id)  # its sessions stop working, and are deleted on expiry

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.RemoveIssuerResponse()

    async def GetLoginSettings(self, request: pb.GetLoginSettingsRequest, context: Any) -> pb.LoginSettings:
        return await self._logins.settings()

    async def Login(self, request: pb.SsoLoginRequest, context: Any) -> pb.SsoLoginResponse:
        return await self._logins.log_in(request)

    def _with_secret(self, tx: Transaction, issuer: Issuer, secret: str) -> Issuer:
        if not secret:
            return replace(issuer, sealed_secret=b"")
        key = ensure_data_key(tx, self._random_bytes)
        sealed = sealing.seal(key, secret_purpose(issuer), secret.encode(), self._random_bytes)
        return replace(issuer, sealed_secret=sealed)


def _parse_spec(message: pb.IssuerSpec, client_secret: str, stored_rules: tuple[SsoRule, ...] = ()) -> IssuerSpec:
    spec = normalize_issuer(from_proto(message, IssuerSpec), stored_rules)
    if len(client_secret) > MAX_SECRET_LENGTH:
        raise invalid(f"a client secret may have at most {MAX_SECRET_LENGTH} characters")
    if client_secret and spec.kind is IssuerKind.CI:
        raise invalid("an issuer for CI jobs has no client secret")
    if spec.ca_pem:
        if "PRIVATE KEY" in spec.ca_pem:
            raise invalid("the CA file contains a private key: include only certificates")
        try:
            client_context(ca_pem=spec.ca_pem)
        except (ssl.SSLError, TypeError, ValueError) as error:
            raise invalid("the CA file must contain certificates in PEM format, and only ASCII text") from error
    return spec


def _check_conflicts(view: StoreView, spec: IssuerSpec) -> None:
    if view.find(SSO_ISSUERS, "name", spec.name):
        raise SwarmError(Code.ALREADY_EXISTS, f"issuer {spec.name} already exists: choose another name")
    others = [issuer.spec for issuer in view.all(SSO_ISSUERS)]
    if len(others) >= MAX_ISSUERS:
        raise precondition(f"a cluster can have {MAX_ISSUERS} issuers: remove one first")
    for other in others:
        if other.kind is spec.kind is IssuerKind.BROWSER:
            raise precondition(
                f"issuer {other.name} already handles browser logins, and a cluster can have only one such issuer: "
                f"remove it first with `swarmpy sso rm {other.name}`"
            )
        if other.url == spec.url and (other.kind is spec.kind or other.audience == spec.audience):
            raise SwarmError(
                Code.ALREADY_EXISTS,
                f"issuer {other.name} already has this URL: add rules to that issuer with `swarmpy sso grant`",
            )


def _find(view: StoreView, ref: str) -> Issuer:
    return find_named(view, SSO_ISSUERS, ref, least=MIN_SPEC_ID_PREFIX)


def _to_proto(issuer: Issuer) -> pb.Issuer:
    return cast(pb.Issuer, to_proto(replace(issuer, sealed_secret=b"")))
