"""Translation of Traefik's middlewares into the options of a route. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import RATE_PERIODS_S
from swarmpy.model.validate.route_options import check_options
from swarmpy.parsing.routes import LIST_OPTIONS, RouteFields, parse_option
from swarmpy.util import units

Settings = Mapping[str, str]
Definitions = Mapping[str, Mapping[str, Settings]]
Option = tuple[str, str]
"""The name and the value of an option, as in a route's short syntax."""

_RESTRICTING: Final = ("allow", "basic-auth", "forward-auth")
_LABEL: Final = re.compile(r"traefik\.http\.middlewares\.([^.]+)\.([^.]+)(?:\.(.*))?", re.DOTALL)
_LABEL_PROVIDERS: Final = ("", "docker", "swarm")
_HARMLESS: Final = frozenset(
    {"buffering", "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "inflightreq"}
    | {"passtlsclientcert", "ratelimit", "redirectregex", "retry", "stripprefix", "stripprefixregex"}
)
"""The kinds of middleware without which a route admits no more clients. Any other kind may restrict access."""
_HEADER_SWITCHES: Final = {
    "framedeny": "X-Frame-Options:DENY",
    "contenttypenosniff": "X-Content-Type-Options:nosniff",
    "browserxssfilter": "X-XSS-Protection:1; mode=block",
}
_HEADER_SETTINGS: Final = {
    "customframeoptionsvalue": "X-Frame-Options",
    "custombrowserxssvalue": "X-XSS-Protection",
    "contentsecuritypolicy": "Content-Security-Policy",
    "contentsecuritypolicyreportonly": "Content-Security-Policy-Report-Only",
    "referrerpolicy": "Referrer-Policy",
    "permissionspolicy": "Permissions-Policy",
}
_CUSTOM_HEADERS: Final = {"customrequestheaders": "request-header", "customresponseheaders": "response-header"}
_ALWAYS_DONE: Final = ("ssl", "sts", "forcestsheader", "hostsproxyheaders", "customrequestheaders.x-forwarded-proto")
_PROBE: Final = "/probe/of/any/path"
_LITERAL_PATH: Final = re.compile(r"(?<![/:^])((?:/[\w.~-]+)+)")
_ALTERNATIVES: Final = re.compile(r"\((?:\?:)?([\w|-]+)\)")


@dataclass
class Translation:
    """The options for one route, and notes on what they leave out.

    `obstacle` says why the route cannot be as restricted as it is behind Traefik; it is empty if it can.
    """

    options: dict[str, list[str]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    obstacle: str = ""
    redirects_to_https: bool = False

    @property
    def restrictions(self) -> int:
        """The number of options that admit only some clients."""
        return len(self.options.keys() & _RESTRICTING)

    @property
    def fields(self) -> RouteFields:
        """The fields of a `RouteSpec` that the options set. Raises INVALID_ARGUMENT for a bad value."""
        return {key: value for name, texts in self.options.items() for key, value in parse_option(name, texts).items()}


def definitions(labels: Iterable[Mapping[str, str]]) -> dict[str, dict[str, dict[str, str]]]:
    """Return the settings of each middleware, by its name and kind. The labels' keys must be in lower case."""
    found: dict[str, dict[str, dict[str, str]]] = {}
    for key, value in (label for own in labels for label in own.items()):
        if match := _LABEL.fullmatch(key):
            found.setdefault(match[1], {}).setdefault(match[2], {})[match[3] or ""] = value
    return found


def split_list(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def translate(route: RouteSpec, names: Iterable[str], defined: Definitions) -> Translation:
    """Return the options that give a route the behavior of a list of middlewares."""
    result, pending = Translation(), list(dict.fromkeys(names))
    for reference in pending:  # the list grows while it is read
        name, _, provider = reference.lower().partition("@")
        if provider not in _LABEL_PROVIDERS or name not in defined:
            return Translation(obstacle=f"its middleware {reference} is defined elsewhere, and may restrict access")
        for kind, settings in defined[name].items():
            result.redirects_to_https |= kind == "redirectscheme"
            if kind == "chain":
                pending += (other for other in listed(settings, "middlewares") if other not in pending)
                continue
            try:
                _add(result, route, _OPTIONS.get(kind, _no_equivalent)(route, settings, name, result.notes))
            except SwarmError as error:
                if kind not in _HARMLESS:
                    return Translation(obstacle=f"its middleware {name} ({kind}) {error.message}")
                result.notes.append(f"middleware {name} ({kind}) {error.message}")
    return result


def _add(result: Translation, route: RouteSpec, options: Iterable[Option]) -> None:
    """Add a middleware's options. Raise INVALID_ARGUMENT, after adding the others, if a route cannot have some."""
    earlier, problems = set(result.options), []
    for name, value in options:
        if name in earlier and name in (*_RESTRICTING, "rate-limit"):
            raise invalid("is the second of its kind, and a route has only one")
        values = [*(result.options.get(name, ()) if name in LIST_OPTIONS else ()), value]
        try:
            changed = replace(route, **Translation(result.options | {name: values}).fields)
        except SwarmError as error:
            problems.append(error.message)
            continue
        if problem := next(check_options("", changed), None):
            problems.append(problem.message)
        else:
            result.options[name] = values
    if problems:
        raise invalid(f"cannot be translated in full: {problems[0]}")


def _no_equivalent(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterable[Option]:
    raise invalid("has no equivalent")


def listed(settings: Settings, key: str) -> list[str]:
    """Return the items of a setting, which may be written as `key=a,b` or as `key[0]=a`."""
    return [item for own, text in settings.items() if own.partition("[")[0] == key for item in split_list(text)]


def _allow(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    if not (networks := listed(settings, "sourcerange")):
        raise invalid("lists no networks")
    if any(key.startswith("ipstrategy") for key in settings):
        notes.append("behind another proxy, trust it with `swarmpy swarm update --route-trusted-proxy`")
    for network in networks:
        try:
            yield "allow", str(ip_network(network, strict=False))
        except ValueError:
            raise invalid(f"lists {network!r}, which is not a network") from None


def _basic_auth(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    if header := settings.get("headerfield"):
        raise invalid(f"names the user in the header {header}, which a client could forge through a route")
    notes.append(f"add the secret {name}, with a line from `htpasswd -nB USER` for each user")
    yield "basic-auth", name
    if settings.get("removeheader", "").lower() == "true":
        yield "request-header", "Authorization:"


def _forward_auth(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    match = re.fullmatch(r"http://([\w-]+)(?::(\d+))?(/.*)?", settings.get("address", ""))
    if match is None or match[1] == "localhost":
        raise invalid("must name a service of the swarm, as in http://authelia:9091/api/authz/forward-auth")
    if "authresponseheadersregex" in settings:
        raise invalid("selects its identity headers by a pattern, whereas a route needs their names")
    yield "forward-auth", f"{match[1]}:{match[2] or 80}{match[3] or ''}"
    yield from (("auth-header", header) for header in listed(settings, "authresponseheaders"))


def _rate_limit(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    """Yield a limit with the same average rate, over the shortest period that also admits the burst."""
    average, burst, period = (settings.get(key, "1") for key in ("average", "burst", "period"))
    if "average" not in settings or average == "0":
        return
    period_s = int(period) if period.isdecimal() else units.parse_duration_s(period)
    if not (average.isdecimal() and burst.isdecimal() and period_s > 0):
        raise invalid("has no valid average, burst or period")
    if any(key.startswith("sourcecriterion.request") for key in settings):
        notes.append("the rate limit counts by the client's address")
    counts = {unit: int(average) * seconds / period_s for unit, seconds in RATE_PERIODS_S.items()}
    unit = next((unit for unit, count in counts.items() if count >= max(int(burst), int(average))), "h")
    yield "rate-limit", f"{math.ceil(counts[unit])}/{unit}"


def _strip_prefix(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    if route.path not in (prefix.removesuffix("/") for prefix in listed(settings, "prefixes")):
        raise invalid("strips another path than the route's")
    yield "strip-prefix", "true"


def _headers(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    headers, left_out = {}, []
    for key, value in sorted(settings.items(), key=lambda item: item[0] not in _HEADER_SWITCHES):
        group, _, header = key.partition(".")
        if key.startswith(_ALWAYS_DONE):
            continue
        if group in _CUSTOM_HEADERS:
            headers[_CUSTOM_HEADERS[group], header.title()] = value
        elif key in _HEADER_SETTINGS:
            headers["response-header", _HEADER_SETTINGS[key]] = value
        elif key not in _HEADER_SWITCHES:
            left_out.append(key)
        elif value.lower() == "true":
            header, _, value = _HEADER_SWITCHES[key].partition(":")
            headers["response-header", header] = value
    if (seconds := settings.get("stsseconds", "0")) != "0":
        flags = {"stsincludesubdomains": "; includeSubDomains", "stspreload": "; preload"}
        more = "".join(text for key, text in flags.items() if settings.get(key, "").lower() == "true")
        headers["response-header", "Strict-Transport-Security"] = f"max-age={seconds}{more}"
    if left_out:
        notes.append(f"middleware {name} (headers) has no equivalent for {', '.join(left_out)}")
    yield from ((option, f"{header}:{value}") for (option, header), value in headers.items())


def _redirect(route: RouteSpec, settings: Settings, name: str, notes: list[str]) -> Iterator[Option]:
    """Yield the redirects that a pattern makes for the route, which are found by applying it to sample URLs."""
    import re2  # Traefik's syntax, in linear time

    options = re2.Options()
    options.log_errors = False
    pattern, origin = settings.get("regex", ""), f"https://{route.host}"
    replacement = re.sub(r"\$\{?(\w+)\}?", r"\\g<\1>", settings.get("replacement", ""))

    def target(path: str) -> str:
        try:
            url, count = re2.subn(pattern, replacement, origin + path, options=options)
        except (re2.error, IndexError, ValueError):
            raise invalid("has a pattern or a replacement that cannot be read") from None
        if not count or url == origin + path:
            return ""
        return str(url.removeprefix(origin) if url.startswith(f"{origin}/") else url)

    group = _ALTERNATIVES.search(plain := pattern.replace("\\", ""))
    variants = [plain.replace(group[0], word) for word in group[1].split("|")] if group else [plain]
    literal = (path for variant in variants for path in _LITERAL_PATH.findall(variant))
    status, found = " 301" if settings.get("permanent", "").lower() == "true" else "", []
    for path in dict.fromkeys(path for path in (route.path, *literal) if route.covers(path)):
        base = path.removesuffix("/")
        if below := target(base + _PROBE):
            found.append(f"{base}/* {below.removesuffix(_PROBE)}{'/*' * below.endswith(_PROBE)}{status}")
        elif exact := target(path):
            found.append(f"{path} {exact}{status}")
    if not found and re.match(r"\^?http://", pattern) is None:  # every route redirects to HTTPS
        raise invalid("has no equivalent; see the options `redirect` and `redirect-from`")
    yield from (("redirect", redirect) for redirect in found)


_OPTIONS: Final[Mapping[str, Callable[[RouteSpec, Settings, str, list[str]], Iterable[Option]]]] = {
    "basicauth": _basic_auth,
    "compress": lambda *_: [("compress", "true")],
    "forwardauth": _forward_auth,
    "headers": _headers,
    "ipallowlist": _allow,
    "ipwhitelist": _allow,
    "ratelimit": _rate_limit,
    "redirectregex": _redirect,
    "redirectscheme": lambda *_: [],  # every route with TLS does that
    "stripprefix": _strip_prefix,
}
