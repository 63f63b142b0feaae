"""Blocking changes of TXT records through dns-lexicon, in the child process."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import quote, quote_plus

import dns.exception
import dns.tsig
import requests
from lexicon.client import Client
from lexicon.config import ArgsConfigSource, ConfigResolver
from lexicon.exceptions import LexiconError, ProviderNotAvailableError

from swarmpy.manager.certificates.dns_credentials import update_secret_fix
from swarmpy.manager.certificates.dns_lookups import has_value
from swarmpy.manager.certificates.dns_provider import CHECK_PROVIDER
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.model.networking.route import AcmeDnsSpec

RFC_2136: Final = "ddns"
_TSIG_KEY: Final = re.compile(r"[\w.-]+:[\w.-]+:[A-Za-z0-9+/]+=*")
_MIN_SECRET_LENGTH: Final = 4


class Provider:
    """Adds and removes single TXT values. It raises only IssuanceError, which never contains an option's value."""

    def __init__(self, spec: AcmeDnsSpec, options: Mapping[str, str]) -> None:
        self._spec, self._options = spec, options
        self._fix = f"check `--acme-dns-zone`, and that the credentials may edit it; {update_secret_fix(spec.secret)}"
        config = ConfigResolver()  # type: ignore[no-untyped-call]  # the library does not annotate it
        config.with_dict({"provider_name": spec.provider, "domain": spec.zone})
        try:
            self._client = Client(config)
        except ProviderNotAvailableError as error:
            problem = f"dns-lexicon has no provider {spec.provider}, or that needs libraries which are not installed"
            fix = (
                f"use one such as cloudflare, hetzner, digitalocean, desec or ovh, or {RFC_2136} for RFC 2136; your "
                "domain can stay where it is if you set a zone at such a provider, and make each _acme-challenge.HOST "
                "a CNAME for a name in that zone"
            )
            raise IssuanceError(problem, fix) from error
        # dns-lexicon's client has replaced the domain with its own guess at the zone, so set the domain again.
        arguments = argparse.Namespace(**self._with_defaults(options) | {"domain": spec.zone})
        config.add_config_source(ArgsConfigSource(arguments), 0)

    def add(self, name: str, value: str) -> None:
        with self._translating_errors(), self._client as operations:
            is_added = operations.create_record("TXT", name, value) is not False
        if self._spec.provider == RFC_2136:  # the library ignores the server's response code
            algorithm, key_name, key = self._options["auth_token"].split(":")
            is_added = has_value(self._options["ddns_server"], dns.tsig.Key(key_name, key, algorithm), name, value)
        if not is_added:
            raise IssuanceError(f"{self._subject} refused to add the TXT record {name}", self._fix)

    def remove(self, name: str, value: str) -> None:
        """Remove a TXT value. The result is ignored, since some providers return False if the value is already gone."""
        with self._translating_errors(), self._client as operations:
            operations.delete_record(rtype="TXT", name=name, content=value)

    @property
    def _subject(self) -> str:
        return f"the DNS provider {self._spec.provider}"

    def _with_defaults(self, options: Mapping[str, str]) -> dict[str, Any]:
        """Check the names of the options, and add the defaults that the library applies only on its command line."""
        parser, secret = argparse.ArgumentParser(), self._spec.secret
        self._client.provider_class.configure_parser(parser)
        defaults = vars(parser.parse_args([]))
        if not options or options.keys() - defaults.keys():
            problem = f"secret {secret} must have lines of NAME=VALUE, with names from: {', '.join(defaults)}"
            raise IssuanceError(problem, update_secret_fix(secret))
        if self._spec.provider == RFC_2136 and not _is_complete_for_rfc_2136(options):
            problem = f"secret {secret} must have the lines auth_token=ALGORITHM:KEY_NAME:KEY and ddns_server=IP"
            raise IssuanceError(problem, update_secret_fix(secret))
        return {**defaults, **options}

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # boundary: each provider raises its own exception types
            raise self._failure(error) from error

    def _failure(self, error: BaseException) -> IssuanceError:
        """Describe an error by its type where possible, since the error's text may contain a URL or a header with
        credentials.
        """
        for cause in _causes(error):
            if isinstance(cause, requests.HTTPError) and cause.response is not None:
                status = cause.response.status_code
                problem = f"{self._subject} responded with status {status} for the zone {self._spec.zone}"
                is_down = status == HTTPStatus.TOO_MANY_REQUESTS or status >= HTTPStatus.INTERNAL_SERVER_ERROR
                return IssuanceError(problem, CHECK_PROVIDER if is_down else self._fix, is_transient=is_down)
            if isinstance(cause, dns.tsig.PeerError | dns.tsig.BadSignature):
                problem = f"{self._subject} rejected the TSIG key ({type(cause).__name__})"
                return IssuanceError(problem, f"check the key and the clocks; {update_secret_fix(self._spec.secret)}")
            is_socket_error = isinstance(cause, OSError | EOFError) and not isinstance(cause, requests.RequestException)
            if is_socket_error or isinstance(cause, dns.exception.Timeout):
                reason = getattr(cause, "strerror", None) or type(cause).__name__
                return IssuanceError(f"cannot reach {self._subject}: {reason}", CHECK_PROVIDER, is_transient=True)
        is_message = type(error) is Exception or isinstance(error, LexiconError)
        reason = (self._redact(str(error)) if is_message else "") or type(error).__name__
        return IssuanceError(f"{self._subject} failed for the zone {self._spec.zone}: {reason}", self._fix)

    def _redact(self, text: str) -> str:
        parts = {part for value in self._options.values() for part in (value, *value.split(":"))}
        forms = {form for part in parts for form in (part, quote(part), quote_plus(part))}
        for form in sorted(forms, key=len, reverse=True):
            if len(form) >= _MIN_SECRET_LENGTH:
                text = text.replace(form, "***")
        return text


def _is_complete_for_rfc_2136(options: Mapping[str, str]) -> bool:
    try:
        ip_address(options.get("ddns_server", ""))
    except ValueError:
        return False
    return bool(_TSIG_KEY.fullmatch(options.get("auth_token", "")))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
