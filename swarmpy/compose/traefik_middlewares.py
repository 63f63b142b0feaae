"""Translation of Traefik's middlewares into the options of a route. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import RATE_PERIODS_S, ForwardAuthSpec, RateLimitSpec, RedirectSpec
from swarmpy.model.spec.pattern import MAX_CHARACTERS
from swarmpy.parsing.routes import RouteFields
from swarmpy.util import units

Settings = Mapping[str, str]

TRUE: Final = ("1", "t", "true")
GUARDS: Final = ("allow", "rate_limit", "basic_auth", "forward_auth", "redirects")
"""The fields of a route that keep requests from its tasks, in the order in which a route applies them."""
_HARMLESS: Final = ("circuitbreaker", "contenttype", "errors", "grpcweb", "retry")
_HEADER_SWITCHES: Final = {
    "framedeny": "X-Frame-Options=DENY",
    "contenttypenosniff": "X-Content-Type-Options=nosniff",
    "browserxssfilter": "X-XSS-Protection=1; mode=block",
}
_HEADER_SETTINGS: Final = {
    "customframeoptionsvalue": "X-Frame-Options",
    "custombrowserxssvalue": "X-XSS-Protection",
    "contentsecuritypolicy": "Content-Security-Policy",
    "contentsecuritypolicyreportonly": "Content-Security-Policy-Report-Only",
    "referrerpolicy": "Referrer-Policy",
    "permissionspolicy": "Permissions-Policy",
}
_ALWAYS_DONE: Final = ("ssl", "sts", "forcestsheader", "hostsproxyheaders", "customrequestheaders.x-forwarded-proto")
_HOST_PATTERN: Final = r"\^http(?:s\??)?://(?:\((?:\?:)?www\\?\.\)\?)?(?:\[\^/\]\+|(?:[\w-]|\\?\.)*)"
_WHOLE_HOST_PATTERN: Final = re.compile(rf"(?:{_HOST_PATTERN}(?:/\??)?|\^?)(?:\.\*|\(\.\*\)|(?<![/?])\(\.\+\))\$?")
"""The regular expressions that match either all URLs of a host or none, and can only keep the path whole."""


@dataclass
class Translation:
    """A route with the options of a router's middlewares, and notes on how it differs from them."""

    route: RouteSpec
    scheme: str  # of the router's requests; empty if it is unknown
    notes: list[str] = field(default_factory=list)
    redirects_http: bool = False


def sections(settings: Settings, prefix: str) -> dict[str, dict[str, str]]:
    """Group the settings whose keys are `prefix` and then `NAME.KEY`, by name."""
    found: dict[str, dict[str, str]] = {}
    for key in (key for key in settings if key.startswith(prefix)):
        name, _, rest = key.removeprefix(prefix).partition(".")
        found.setdefault(name, {})[rest] = settings[key]
    return found


def listed(settings: Settings, key: str) -> list[str]:
    """Return the items of a setting, which may be written as `key=a,b` or as `key[0]=a`."""
    texts = (text for own, text in settings.items() if own.partition("[")[0] == key)
    return [item.strip() for text in texts for item in text.split(",") if item.strip()]


def translate(result: Translation, names: Iterable[str], defined: Mapping[str, Settings]) -> None:
    """Add the options for a list of middlewares. Raise INVALID_ARGUMENT if the route might admit more than they do."""
    kinds = {name: ", ".join(sections(defined[name], "")) for name in _unchained(names, defined, ())}
    if {"errors", "forwardauth"} <= set(kinds.values()):
        raise invalid("`errors` may start its login, which a route cannot do; see the manual's recipe for oauth2-proxy")
    for name, kind in kinds.items():
        try:
            if kind in _HARMLESS:
                result.notes.append(f"middleware {name} ({kind}) has no equivalent")
            else:
                _add(result, name, kind, sections(defined[name], "").get(kind, {}))
        except SwarmError as error:
            raise invalid(f"its middleware {name} ({kind}) {error.message}") from None


def _unchained(names: Iterable[str], defined: Mapping[str, Settings], chains: tuple[str, ...]) -> Iterator[str]:
    """Yield the names of middlewares in the order in which they run. `chains` are those that contain `names`."""
    for reference in names:
        name = re.sub("@(docker|swarm)$", "", reference.lower())
        if name not in defined:
            raise invalid(f"its middleware {reference} is defined elsewhere, and may restrict access")
        if name in chains:
            raise invalid(f"its middleware {name} (chain) contains itself")
        members = listed(defined[name], "chain.middlewares")
        yield from _unchained(members, defined, (*chains, name)) if members else [name]


def _add(result: Translation, name: str, kind: str, settings: Settings) -> None:
    if kind not in _KINDS:
        raise invalid("has no equivalent, and may restrict access")
    convert, known = _KINDS[kind]
    if unknown := next((key for key in settings if not known.match(key)), None):
        raise invalid(f"has the setting {unknown}, without which a route may admit more")
    before, fields = result.route, convert(result, name, settings)
    if any(getattr(before, key) for key in fields.keys() & {*GUARDS, "strip_prefix"}):
        raise invalid("is the second of its kind, and a route has only one")
    if "forward_auth" in fields and (before.strip_prefix or before.request_headers):
        raise invalid("gets a request that another middleware has changed, whereas a route asks before any change")
    if any(key in fields and getattr(before, later) for n, key in enumerate(GUARDS) for later in GUARDS[n + 1 :]):
        result.notes.append("a route applies allow, rate-limit, basic-auth, forward-auth and redirect in this order")
    result.route = replace(before, **fields)


def _allow(result: Translation, name: str, settings: Settings) -> RouteFields:
    try:
        return {"allow": tuple(str(ip_network(text, strict=False)) for text in listed(settings, "sourcerange") or [""])}
    except ValueError:
        raise invalid("must list only addresses and networks") from None


def _basic_auth(result: Translation, name: str, settings: Settings) -> RouteFields:
    result.notes.append(f"add the secret {name}, with a line from `htpasswd -nB USER` for each user")
    removed = ["Authorization="] if settings.get("removeheader", "").lower() in TRUE else []
    return {"basic_auth": name, "request_headers": _last_of_each(*result.route.request_headers, *removed)}


def _forward_auth(result: Translation, name: str, settings: Settings) -> RouteFields:
    match = re.fullmatch(r"http://([\w-]+)(?::([0-9]{1,5}))?(/.*)?", settings.get("address", ""))
    if match is None or match[1] == "localhost":
        raise invalid("must name a service of the swarm, as in http://authelia:9091/api/authz/forward-auth")
    auth = ForwardAuthSpec(match[1], int(match[2] or 80), match[3] or "/")
    result.notes.append(f"{auth.service} needs `expose: [{auth.port}]`, and its full name if it is in another stack")
    result.notes.append("forward auth sends only the usual headers, refuses a path with `..`, and turns a 5xx into 503")
    return {"forward_auth": auth, "auth_headers": tuple(listed(settings, "authresponseheaders"))}


def _rate_limit(result: Translation, name: str, settings: Settings) -> RouteFields:
    """Return the highest limit that exceeds neither the burst nor the average. A route's burst is its whole limit."""
    average, burst, period = settings.get("average", "0"), settings.get("burst", "1"), settings.get("period", "1")
    period_s = int(period) if units.is_whole_number(period) else units.parse_duration_s(period)
    if not (units.is_whole_number(average) and units.is_whole_number(burst) and period_s > 0):
        raise invalid("has no valid average, burst or period")
    limits = (RateLimitSpec(min(int(burst), int(int(average) * s / period_s)), s) for s in RATE_PERIODS_S.values())
    limit = max(limits, key=lambda limit: limit.requests / limit.period_s)
    result.notes.append(f"{limit} is both burst and average, so it may be stricter, but counts per route and per node")
    return {"rate_limit": limit}


def _strip_prefix(result: Translation, name: str, settings: Settings) -> RouteFields:
    path = result.route.path
    overlapping = (text for text in listed(settings, "prefixes") if path.startswith(text) or text.startswith(path))
    if next(overlapping, "").removesuffix("/") != path:
        raise invalid("strips another path than the route's")
    return {"strip_prefix": True, "keep_redirects": True}


def _headers(result: Translation, name: str, settings: Settings) -> RouteFields:
    request, response = [], [text for key, text in _HEADER_SWITCHES.items() if settings.get(key, "").lower() in TRUE]
    if (seconds := settings.get("stsseconds", "0")) != "0":
        flags = {"stsincludesubdomains": "; includeSubDomains", "stspreload": "; preload"}
        more = "".join(text for key, text in flags.items() if settings.get(key, "").lower() in TRUE)
        response.append(f"Strict-Transport-Security=max-age={seconds}{more}")
    for key, value in settings.items():
        group, _, header = key.partition(".")
        if key.startswith(_ALWAYS_DONE) or key in _HEADER_SWITCHES:
            continue
        if group == "customrequestheaders":
            request.append(f"{header.title()}={value}")
        elif group == "customresponseheaders" or key in _HEADER_SETTINGS:
            response.append(f"{_HEADER_SETTINGS.get(key, header.title())}={value}")
        else:
            result.notes.append(f"middleware {name} (headers) has no equivalent for {key}")
    return {  # a response passes the middlewares in reverse
        "request_headers": _last_of_each(*result.route.request_headers, *request),
        "response_headers": _last_of_each(*response, *result.route.response_headers),
    }


def _last_of_each(*headers: str) -> tuple[str, ...]:
    return tuple({entry.partition("=")[0].lower(): entry for entry in headers}.values())


def _redirect_scheme(result: Translation, name: str, settings: Settings) -> RouteFields:
    if (settings.get("scheme"), settings.get("port") or "443") != ("https", "443"):
        raise invalid("redirects elsewhere than to HTTPS on port 443")
    result.redirects_http = True
    return {}


def _redirect(result: Translation, name: str, settings: Settings) -> RouteFields:
    """Return the redirect of a whole host. One for some paths would let other spellings pass, such as `//admin`."""
    import re2  # Traefik's syntax, in linear time

    pattern, replacement, host = settings.get("regex", ""), settings.get("replacement", ""), result.route.host

    def target(url: str) -> str:
        if (match := re2.match(pattern, url)) is None:
            return url
        groups = {str(number): text for number, text in enumerate((match[0], *match.groups("")))}
        return re.sub(r"\$(\w+|\{\w+\})", lambda reference: groups.get(reference[1].strip("{}"), ""), replacement)

    secure, plain = f"https://{host}/*", f"http://{host}/*"  # `*` stands for any path, here as in a route's redirect
    is_whole = len(pattern) <= MAX_CHARACTERS and _WHOLE_HOST_PATTERN.fullmatch(pattern) and "$$" not in replacement
    if is_whole and (target(secure) == secure or (result.scheme == "http" and target(plain) == plain)):
        result.redirects_http |= target(plain) != plain
        return {}
    if not is_whole or result.route.path != "/":
        raise invalid("may redirect only some paths; write those with the option `redirect`")
    status, for_get = (308, 301) if settings.get("permanent", "").lower() in TRUE else (307, 302)
    result.notes.append(f"the redirect always keeps the query, and a GET gets {status} too, instead of {for_get}")
    return {"redirects": (RedirectSpec("/*", target(secure), status),)}


_KINDS: Final[Mapping[str, tuple[Callable[[Translation, str, Settings], RouteFields], re.Pattern[str]]]] = {
    "basicauth": (_basic_auth, re.compile("users|realm|removeheader")),
    "compress": (lambda *_: {"compress": True}, re.compile("")),
    "forwardauth": (
        _forward_auth,
        re.compile(r"address|authresponseheaders\b|trustforward|maxresponse|addauth|preservelocation"),
    ),
    "headers": (_headers, re.compile("(?!allowedhosts|sslforcehost)")),
    "ipallowlist": (_allow, re.compile("sourcerange")),
    "ipwhitelist": (_allow, re.compile("sourcerange")),
    "ratelimit": (_rate_limit, re.compile("average|burst|period")),
    "redirectregex": (_redirect, re.compile("regex|replacement|permanent")),
    "redirectscheme": (_redirect_scheme, re.compile("scheme|port|permanent")),
    "stripprefix": (_strip_prefix, re.compile("prefixes|forceslash")),
}
"""Each kind's translation, and a pattern for the start of its known settings. Anything else may restrict access."""
