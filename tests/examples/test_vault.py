"""The plugin of `examples/vault` against a peer that answers as a vault does."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from support.certificates import Authority
from support.dry_runs import run_command
from support.http_peer import Close, Peer, answer, peer
from support.paths import ROOT
from support.waiting import until

from esb import EsbError
from esb.network.egress import enforce_egress
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

EXAMPLE = ROOT / "examples" / "vault"
REGISTRY = load_plugins(EXAMPLE / "plugins")
TOKEN = "a-token-of-the-tests"


def stored(**fields: Any) -> bytes:
    return answer(200, json.dumps({"data": {"data": fields, "metadata": {"version": 2}}, "warnings": None}))


@pytest.fixture
async def vault(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Peer]:
    async with peer() as server:
        for name in ("VAULT_TOKEN_FILE", "VAULT_NAMESPACE", "VAULT_CACERT"):
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("VAULT_ADDR", server.url("/"))
        monkeypatch.setenv("VAULT_TOKEN", TOKEN)
        yield server


async def read(location: str = "secret/data/erp#key") -> str:
    return await asyncio.to_thread(REGISTRY.secret_readers["vault"], location)


def test_the_example_passes_the_check_without_a_vault() -> None:
    code, output = run_command("check", "-f", str(EXAMPLE / "routes.toml"))
    assert (code, output.count("\n")) == (0, 1), output


async def test_a_target_logs_in_with_a_secret_of_the_vault(vault: Peer) -> None:
    vault.script = [stored(token="from-the-vault")]
    async with peer() as erp:
        text = f"""esb = 2
            defaults.owner = "a@example.org"
            secrets.erp = "vault:secret/data/login#token"
            auth.erp.bearer = "secret:erp"
            target.erp = {{ http = "POST {erp.url()}", auth = "erp" }}
            route.a = {{ from = {{ memory = "a" }}, to = ["erp"] }}"""
        async with open_harness(text, plugins=[REGISTRY.modules["vault"]], real=["erp"]) as harness:
            await harness.send("a", "1")
            await harness.send("a", "2")
            await until(lambda: len(erp.seen) == 2)
    assert {request.headers["authorization"] for request in erp.seen} == {"Bearer from-the-vault"}
    assert [request.headers["x-vault-token"] for request in vault.seen] == [TOKEN]


@pytest.mark.parametrize(
    ("location", "path"),
    [
        ("other/data/erp#key", "/v1/other/data/erp"),
        ("team/kv/data/erp#key", "/v1/team/kv/data/erp"),
        ("kv/data/metadata/data/erp#key", "/v1/kv/data/metadata/data/erp"),
        ("kv/data/Zoll ü?#key", "/v1/kv/data/Zoll%20%C3%BC%3F"),
    ],
)
async def test_any_mount_and_path_is_asked_for_as_it_is_written(vault: Peer, location: str, path: str) -> None:
    vault.script = [stored(key="a", other=5432)]
    assert await read(location) == "a"
    assert vault.seen[0].line == f"GET {path} HTTP/1.1"


@pytest.mark.parametrize("location", ["secret/erp#key", "secret/data/erp", "secret/data/../metadata/erp#key"])
async def test_a_reference_that_is_no_field_of_version_2_is_not_sent(vault: Peer, location: str) -> None:
    with pytest.raises(EsbError, match="MOUNT/data/PATH#FIELD"):
        await read(location)
    assert vault.connections == 0


@pytest.mark.parametrize(
    ("value", "text"), [('a\\b"ü\n', 'a\\b"ü\n'), (5432, "5432"), ({"a": [True]}, '{"a": [true]}')]
)
async def test_a_text_is_unchanged_and_any_other_value_is_json(vault: Peer, value: Any, text: str) -> None:
    vault.script = [stored(key=value)]
    assert await read() == text


DELETED = json.dumps({"data": {"data": None, "metadata": {"deletion_time": "2026-01-01T00:00:00Z"}}})


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (answer(404, DELETED), "newest version is deleted"),
        (answer(404, '{"errors": []}'), "no such secret"),
        (answer(200, DELETED), "not a secret of KV version 2"),
        (answer(200, '{"data": {"key": "version 1"}}'), "not a secret of KV version 2"),
        (answer(200, "<html>sign in</html>"), "not a secret of KV version 2"),
        (answer(403, f'{{"errors": ["{TOKEN}"]}}'), "token has expired"),
        (answer(503, '{"errors": ["sealed"]}'), "sealed"),
        (answer(500, '{"errors": ["standby"]}'), "answered 500"),
        (stored(other="a"), 'no field "key"'),
        (stored(key=None), 'no field "key"'),
        (Close(), "cannot be reached"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_no_secret_is_an_error_with_a_reason_and_without_the_token(
    vault: Peer, response: Any, reason: str
) -> None:
    vault.script = [response]
    with pytest.raises(EsbError, match=reason) as error:
        await read()
    assert TOKEN not in str(error.value)


async def test_the_file_of_the_token_is_read_again_and_the_namespace_is_sent(
    vault: Peer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VAULT_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("VAULT_NAMESPACE", "sales/eu")
    for token in ("first", "second"):
        (tmp_path / "token").write_text(f"{token}\n")
        vault.script = [stored(key="a")]
        await read()
        assert [vault.seen[-1].headers[f"x-vault-{name}"] for name in ("token", "namespace")] == [token, "sales/eu"]
    (tmp_path / "token").write_text("\n")
    with pytest.raises(EsbError, match="no token"):
        await read()


async def test_a_standby_node_is_followed_only_to_a_listed_host_and_not_in_a_circle(vault: Peer) -> None:
    async with peer(stored(key="a")) as active:
        vault.script = [answer(307, location=active.url("/v1/a", host=host)) for host in ("localhost", "127.0.0.1")]
        with enforce_egress(["127.0.0.1"]):
            with pytest.raises(EsbError, match="egress"):
                await read()
            assert await read() == "a"
        assert [request.headers["x-vault-token"] for request in active.seen] == [TOKEN]
    vault.script = [answer(307, location="/v1/a")] * 3
    with pytest.raises(EsbError, match="circle"):
        await read()


@pytest.mark.slow
async def test_the_certificate_is_checked_and_the_token_never_leaves_tls(
    vault: Peer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path)
    async with peer(
        stored(key="a"), answer(307, location=vault.url()), tls=authority.issue("vault").server()
    ) as secure:
        monkeypatch.setenv("VAULT_ADDR", secure.url("", "https"))
        with pytest.raises(EsbError, match="not trusted"):
            await read()
        monkeypatch.setenv("VAULT_CACERT", str(authority.cert))
        assert await read() == "a"
        with pytest.raises(EsbError, match="without TLS"):
            await read()
    assert vault.connections == 0
