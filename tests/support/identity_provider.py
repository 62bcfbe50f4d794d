"""An identity provider for OAuth 2 and OpenID Connect on a free port of 127.0.0.1, served by a thread.

    with IdentityProvider() as provider:
        provider.token(sub="acme", scope="orders.write")

It has discovery, a JWKS with rotation, tokens by client credentials, introspection, and the authorization code with
PKCE. `/authorize` shows no form: it signs in `person` and redirects.
"""

import hashlib
import json
import secrets
import threading
import time
from base64 import b64decode, urlsafe_b64encode
from collections import Counter
from collections.abc import Callable, Mapping
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

from joserfc import jwk, jws

Fields = Mapping[str, str]
Answer = tuple[int, Any]
"""A status with a value for JSON, with bytes, or for 302 with the location."""


@cache
def private_key(algorithm: str, number: int) -> Any:
    """All providers of a process share their keys, because making one for RSA takes long."""
    if algorithm.startswith("ES"):
        return jwk.ECKey.generate_key({"ES256": "P-256", "ES384": "P-384", "ES512": "P-521"}[algorithm])
    if algorithm.startswith("Ed"):
        return jwk.OKPKey.generate_key("Ed25519")
    return jwk.RSAKey.generate_key(2048) if algorithm == "RS256" else private_key("RS256", number)


def sign(claims: Any, key: Any, **header: Any) -> str:
    """A JWT with exactly this header."""
    registry = jws.JWSRegistry(algorithms=[header["alg"]], strict_check_header=False)
    return jws.serialize_compact(header, json.dumps(claims), key, registry=registry)


def without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


class IdentityProvider:
    """Tests may change every public attribute.

    `keys` is the published JWKS, and `discovery` the document of OpenID Connect. `person` has the claims of whoever
    signs in; None denies. `answers` replaces the answer of a path. While `is_down`, connections are closed without an
    answer. `requests` counts by path.
    """

    def __init__(self, now: Callable[[], float] = time.time, algorithm: str = "RS256") -> None:
        self.now = now
        self.audience = "orders-api"
        self.client_id, self.client_secret = "esb", "secret of the client"
        self.person: dict[str, Any] | None = {"sub": "u-1", "preferred_username": "ann", "groups": []}
        self.answers: dict[str, Answer] = {}
        self.is_down = False
        self.requests: Counter[str] = Counter()
        self.keys: list[dict[str, Any]] = []
        self.active: dict[str, dict[str, Any]] = {}
        self._codes: dict[str, tuple[Fields, dict[str, Any]]] = {}
        self._rotations = 0
        self.rotate(algorithm)
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (_Handler,), {"provider": self}))
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self.issuer = f"http://127.0.0.1:{self._server.server_port}"
        self.jwks_url, self.introspection_url = f"{self.issuer}/jwks", f"{self.issuer}/introspect"
        self.discovery: dict[str, Any] = {
            "issuer": self.issuer,
            "authorization_endpoint": f"{self.issuer}/authorize",
            "token_endpoint": f"{self.issuer}/token",
            "userinfo_endpoint": f"{self.issuer}/userinfo",
            "introspection_endpoint": self.introspection_url,
            "jwks_uri": self.jwks_url,
            "response_types_supported": ["code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [algorithm],
            "code_challenge_methods_supported": ["S256"],
            "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
        }

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def rotate(self, algorithm: str = "RS256", *, keeps_old: bool = True) -> None:
        """Signs with a new key from now on."""
        self._rotations += 1
        self.algorithm, self.key_id = algorithm, f"key-{self._rotations}"
        self.key = private_key(algorithm, self._rotations)
        published = {**self.key.as_dict(private=False), "kid": self.key_id, "use": "sig", "alg": algorithm}
        self.keys = [*(self.keys if keeps_old else ()), published]

    def claims(self, **claims: Any) -> dict[str, Any]:
        """The claims of a token for five minutes. A claim that is None is left out."""
        now = int(self.now())
        usual = {"iss": self.issuer, "aud": self.audience, "sub": "acme", "iat": now, "exp": now + 300}
        return without_none({**usual, "jti": secrets.token_hex(8), **claims})

    def token(self, header: Mapping[str, Any] = {}, **claims: Any) -> str:
        """A JWT, which is active for introspection too. A field of the header that is None is left out."""
        fields = self.claims(**claims)
        token = sign(fields, self.key, **without_none({"alg": self.algorithm, "kid": self.key_id, **header}))
        self.active[token] = fields
        return token

    def opaque_token(self, **claims: Any) -> str:
        """A token that only introspection can check."""
        token = secrets.token_urlsafe(24)
        self.active[token] = self.claims(**claims)
        return token

    def revoke(self, token: str) -> None:
        del self.active[token]

    def answer(self, path: str, fields: Fields, authorization: str) -> Answer:
        if path in self.answers:
            return self.answers[path]
        if path in ("/token", "/introspect") and not self._is_client(fields, authorization):
            return 401, {"error": "invalid_client"}
        match path:
            case "/.well-known/openid-configuration":
                return 200, self.discovery
            case "/jwks":
                return 200, {"keys": self.keys}
            case "/authorize":
                return self._authorize(fields)
            case "/token":
                return self._grant(fields)
            case "/introspect":
                claims = self.active.get(fields.get("token", ""))
                return 200, {"active": False} if claims is None else {"active": True, **claims}
            case "/userinfo":
                is_active = authorization.removeprefix("Bearer ") in self.active
                return (200, self.person) if is_active else (401, {"error": "invalid_token"})
        return 404, {"error": "not_found"}

    def _is_client(self, fields: Fields, authorization: str) -> bool:
        given = [fields.get("client_id"), fields.get("client_secret", "")]
        if authorization.startswith("Basic "):
            given = [unquote_plus(part) for part in b64decode(authorization[6:]).decode().split(":", 1)]
        return given == [self.client_id, self.client_secret]

    def _authorize(self, fields: Fields) -> Answer:
        demanded = {"client_id": self.client_id, "response_type": "code", "code_challenge_method": "S256"}
        if not demanded.items() <= fields.items() or not {"redirect_uri", "code_challenge"} <= fields.keys():
            return 400, {"error": "invalid_request"}
        result = {"error": "access_denied"}
        if self.person is not None:
            result = {"code": secrets.token_urlsafe(16)}
            self._codes[result["code"]] = (fields, dict(self.person))
        query = urlencode(without_none({**result, "state": fields.get("state"), "iss": self.issuer}))
        return 302, f"{fields['redirect_uri']}{'&' if '?' in fields['redirect_uri'] else '?'}{query}"

    def _grant(self, fields: Fields) -> Answer:
        usual = {"token_type": "Bearer", "expires_in": 300}
        if fields.get("grant_type") == "client_credentials":
            return 200, {**usual, "access_token": self.token(sub=self.client_id, scope=fields.get("scope"))}
        if fields.get("grant_type") != "authorization_code" or fields.get("code") not in self._codes:
            return 400, {"error": "invalid_grant"}
        asked, person = self._codes.pop(fields["code"])
        challenge = urlsafe_b64encode(hashlib.sha256(fields.get("code_verifier", "").encode()).digest(), padded=False)
        if (challenge.decode(), fields.get("redirect_uri")) != (
            asked["code_challenge"],
            asked["redirect_uri"],
        ):
            return 400, {"error": "invalid_grant"}
        id_token = self.token(**{"aud": self.client_id, "nonce": asked.get("nonce"), **person})
        access_token = self.token(sub=person.get("sub"), scope=asked.get("scope"))
        return 200, {**usual, "id_token": id_token, "access_token": access_token}


class _Handler(BaseHTTPRequestHandler):
    provider: IdentityProvider

    def do_GET(self) -> None:
        self._serve(urlsplit(self.path).query)

    def do_POST(self) -> None:
        self._serve(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())

    def _serve(self, form: str) -> None:
        path = urlsplit(self.path).path
        self.provider.requests[path] += 1
        if self.provider.is_down:
            return
        status, content = self.provider.answer(path, dict(parse_qsl(form)), self.headers.get("Authorization", ""))
        body = content if isinstance(content, bytes) else json.dumps(content).encode()
        self.send_response(status)
        if status == 302:
            self.send_header("Location", content)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: Any) -> None:
        """Tests read `requests` instead."""
