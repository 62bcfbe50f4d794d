"""Reads secrets from the engine KV version 2 of HashiCorp Vault or OpenBao: `erp = "vault:secret/data/erp#password"`.

The environment names the server: VAULT_ADDR, VAULT_TOKEN or VAULT_TOKEN_FILE, and if needed VAULT_NAMESPACE and
VAULT_CACERT.
"""

import json
import os
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, urljoin, urlsplit

from esb import Remote, SecretMissing, Tls, check_egress, hook, unreachable

TIMEOUT_S = 5.0
MAX_REDIRECTS = 2
MAX_RESPONSE_BYTES = 2_000_000
REASONS = {
    403: "the token has expired, or has no right to read this path",
    404: "there is no such secret, or its newest version is deleted",
    503: "the vault is sealed, or has no active node",
}


def read_secret(location: str) -> str:
    """`location` is `MOUNT/data/PATH#FIELD`, as in a policy. A value that is no text is returned as JSON."""
    path, _, field = location.rpartition("#")
    if "/data/" not in path or not field or {".", ".."} & set(path.split("/")):
        raise SecretMissing('write "vault:MOUNT/data/PATH#FIELD"')
    address = os.environ.get("VAULT_ADDR", "").strip().rstrip("/")
    value = _fields_of(_fetch(f"{address}/v1/{quote(path.strip('/'))}", _headers())).get(field)
    if value is None:
        raise SecretMissing(f'the secret has no field "{field}"')
    return value if isinstance(value, str) else json.dumps(value)


def _headers() -> dict[str, str]:
    """The file is read for each request, because an agent replaces the token in it."""
    file = os.environ.get("VAULT_TOKEN_FILE")
    try:
        token = (Path(file).read_text() if file else os.environ.get("VAULT_TOKEN", "")).strip()
    except OSError as error:
        raise SecretMissing(f"VAULT_TOKEN_FILE cannot be read: {error.strerror}") from None
    if not token or not token.isprintable():
        raise SecretMissing("there is no token in VAULT_TOKEN or VAULT_TOKEN_FILE")
    namespace = os.environ.get("VAULT_NAMESPACE")
    return {
        "X-Vault-Token": token,
        "X-Vault-Request": "true",
        **({"X-Vault-Namespace": namespace} if namespace else {}),
    }


def _fetch(url: str, headers: dict[str, str]) -> bytes:
    """Follows a standby node to the active one, but never from HTTPS to HTTP."""
    for _ in range(MAX_REDIRECTS + 1):
        status, location, body = _get(url, headers)
        if status == 200:
            return body
        if status != 307 or not location:
            raise SecretMissing(f"the vault answered {status}: {REASONS.get(status, 'see its log')}")
        before, url = url, urljoin(url, location)
        if Remote.of_url(before).is_encrypted and not Remote.of_url(url).is_encrypted:
            raise SecretMissing("the vault redirects to an address without TLS")
    raise SecretMissing("the nodes of the vault redirect in a circle")


def _get(url: str, headers: dict[str, str]) -> tuple[int, str, bytes]:
    server, parts = Remote.of_url(url), urlsplit(url)
    if parts.scheme not in ("http", "https") or not server.host:
        raise SecretMissing('VAULT_ADDR must be "https://HOST:PORT"')
    check_egress(server.host, server.port)
    if server.is_encrypted:
        tls = Tls(ca=os.environ.get("VAULT_CACERT") or None).client(Path())
        connection: HTTPConnection = HTTPSConnection(server.host, server.port, timeout=TIMEOUT_S, context=tls)
    else:
        connection = HTTPConnection(server.host, server.port, timeout=TIMEOUT_S)
    try:
        with closing(connection):
            connection.request("GET", parts.path, headers=headers)
            with connection.getresponse() as response:
                return response.status, response.getheader("Location", ""), response.read(MAX_RESPONSE_BYTES)
    except OSError as error:
        raise unreachable(error, str(server), TIMEOUT_S, host=server.host) from error
    except HTTPException:
        raise SecretMissing(f"{server} does not answer by HTTP") from None


def _fields_of(body: bytes) -> dict[str, Any]:
    try:
        match json.loads(body):
            case {"data": {"data": dict(fields), "metadata": dict()}}:
                return fields
    except ValueError:
        pass
    raise SecretMissing("the answer is not a secret of KV version 2")


@hook
def esb_secrets() -> dict[str, Callable[[str], str]]:
    return {"vault": read_secret}
