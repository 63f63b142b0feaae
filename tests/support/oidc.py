"""An OpenID Connect issuer in this process, which signs whatever a test asks for."""

from __future__ import annotations

import json
from urllib.parse import parse_qsl, urlsplit

from joserfc import jwk, jwt

from swarmpy.manager.access.sso.http import issuer_error

URL = "https://issuer.test"
AUDIENCE = "swarm"


def new_key(key_id):
    return jwk.generate_key("EC", "P-256", {"kid": key_id})


class FakeIssuer:
    """An `IssuerHttp`. Like some real providers, it ignores PKCE."""

    def __init__(self, clock, url=URL):
        self.clock, self.url = clock, url
        self.key = new_key("first")
        self.other_keys = []
        self.requests = []
        self.is_down = False
        self.discovery = {
            "issuer": url,
            "jwks_uri": f"{url}/keys",
            "authorization_endpoint": f"{url}/authorize?tenant=a",
            "token_endpoint": f"{url}/token",
        }
        self.user_info = None
        self._id_tokens = {}

    def claims(self, **claims):
        """Return valid claims with these changes. None removes a claim."""
        valid = {"iss": self.url, "aud": AUDIENCE, "sub": "anna", "exp": int(self.clock.now()) + 60}
        return {name: value for name, value in (valid | claims).items() if value is not None}

    def sign(self, key=None, **claims):
        key = key or self.key
        return jwt.encode({"alg": "ES256", "kid": key.kid}, self.claims(**claims), key)

    def authorize(self, url, **claims):
        """Return the code for a login that started at `url`."""
        query = dict(parse_qsl(urlsplit(url).query))
        self._id_tokens[query["state"]] = self.sign(**{"nonce": query["nonce"], **claims})
        return query["state"]

    async def __call__(self, request):
        self.requests.append(request)
        if self.is_down:
            raise issuer_error(request.url, "cannot connect")
        if request.form is not None:
            id_token = self._id_tokens.pop(request.form["code"], None)
            status, body = (
                (200, {"id_token": id_token, "access_token": "key"}) if id_token else (400, {"error": "invalid_grant"})
            )
        elif request.url.endswith("/userinfo"):
            status, body = (
                (200, self.user_info) if self.user_info and request.authorization == "Bearer key" else (401, {})
            )
        elif request.url.endswith("/keys"):
            status, body = 200, {"keys": [*self.other_keys, self.key.as_dict(private=False)]}
        else:
            status, body = 200, self.discovery
        return status, json.dumps(body).encode()
