"""A server's certificate is checked by the same rules on every Python."""

import ast
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.certificates import Authority, Pair
from support.paths import ROOT

from esb import Tls

pytestmark = pytest.mark.slow

OWN_CONTEXT_UNLESS = {"urlopen": "context", "SMTP_SSL": "context", "OTLPSpanExporter": "session"}
"""Functions of libraries that make a default context, and the argument that prevents it."""


def shake_hands(context: ssl.SSLContext, pair: Pair, name: str = "127.0.0.1") -> str | None:
    """Returns the version of TLS that was agreed on, in memory."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = context.wrap_bio(down, up, server_hostname=name), pair.server().wrap_bio(up, down, True)
    for side in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.version()


@pytest.fixture(params=[0, ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN], ids=["python-3.11", "python-3.13"])
def any_python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    create = ssl.create_default_context

    def create_with_flags(*arguments: Any, **more: Any) -> ssl.SSLContext:
        context = create(*arguments, **more)
        context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | request.param
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_with_flags)


@pytest.mark.usefixtures("any_python")
@pytest.mark.parametrize("ca", ["ca.pem", "erp.pem"], ids=["authority-without-key-usage", "not-a-root"])
def test_a_certificate_in_ca_is_trusted_on_every_python(tmp_path: Path, ca: str) -> None:
    pair = Authority(tmp_path, has_key_usage=False).issue("erp")
    assert shake_hands(Tls(ca=ca).client(tmp_path), pair) == "TLSv1.3"


@pytest.mark.usefixtures("any_python")
def test_another_authority_another_name_and_an_expired_certificate_are_refused(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    context = Tls(ca="ca.pem").client(tmp_path)
    for pair, reason in [
        (Authority(tmp_path, "other").issue("stranger"), "issuer"),
        (authority.issue("named", "erp.example.org"), "mismatch"),
        (authority.issue("old", end=-60), "expired"),
    ]:
        with pytest.raises(ssl.SSLCertVerificationError, match=reason):
            shake_hands(context, pair)


def test_the_authorities_of_the_system_count_beside_ca_only_on_request(tmp_path: Path, monkeypatch) -> None:
    system, own = Authority(tmp_path, "system"), Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(system.cert))
    public, both = system.issue("public"), Tls(ca="ca.pem").client(tmp_path, trusts_system=True)
    assert shake_hands(both, public) and shake_hands(both, own.issue("erp"))
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(Tls(ca="ca.pem").client(tmp_path), public)


def test_only_one_module_makes_a_default_context() -> None:
    names = {"create_default_context": "", **OWN_CONTEXT_UNLESS}
    found = [
        str(path.relative_to(ROOT))
        for folder in ("esb", "plugins")
        for path in (ROOT / folder).rglob("*.py")
        if any(name in path.read_text() for name in names)
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call)
        and (name := ast.unparse(call.func).rpartition(".")[2]) in names
        and names[name] not in [keyword.arg for keyword in call.keywords]
    ]
    assert found == ["esb/network/tls.py"]
