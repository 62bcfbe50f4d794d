"""`[user.NAME]` from the commands that make it to a bus with workers behind TLS."""

import asyncio
import base64
import json
import ssl
import tomllib
from pathlib import Path

import aiohttp
import pytest
from click.testing import CliRunner
from support.bus_process import ESB, BusProcess
from support.certificates import Authority
from support.ports import free_port
from support.users import PASSWORD, SECTIONS, USERS, bearer, key_of, sign_in
from support.waiting import until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.admin.operation.targets import retry_now
from esb.admin.request_types import TargetAction
from esb.cli import esb
from esb.cli.client import call_http
from esb.cli.connection import ApiError
from esb.config.credentials import PasswordHash, hash_key
from esb.config.loader import load
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
reload = "watch"
admin = "127.0.0.1:{port}"
admin_tls = {{ cert = "{cert}", key = "{key}" }}
admin_hosts = ["ESB.example.org"]
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
to = ["erp"]
"""
SCRYPT = f"{'0' * 32}:{'0' * 64}"


def test_the_commands_print_sections_that_match_the_key_and_the_password() -> None:
    made = CliRunner().invoke(esb, ["user", "key", "ann"])
    assert tomllib.loads(made.stdout) == {"user": {"ann": {"key_hash": hash_key(made.stderr.split()[-1])}}}
    made = CliRunner().invoke(esb, ["user", "password", "ann"], input="\ufeffGrüße aus Köln \r\n".encode())
    stored = PasswordHash.parse(tomllib.loads(made.stdout)["user"]["ann"]["password_hash"])
    assert stored.matches("Gru\u0308ße aus Ko\u0308ln ")
    assert not stored.matches("Grüße aus Köln")


@pytest.mark.parametrize(
    ("name", "typed", "error"),
    [
        ("ann", b"short\n", "12 to 1000 characters"),
        ("ann", b"", "12 to 1000 characters"),
        ("ann", "Grüße aus Köln".encode("latin-1"), "UTF-8"),
        ("ann", "long enough password".encode("utf-16-le"), "UTF-8"),
        ("Ann]", b"long enough password", "names are"),
    ],
)
def test_a_password_that_cannot_work_is_refused(name: str, typed: bytes, error: str) -> None:
    made = CliRunner().invoke(esb, ["user", "password", name], input=typed)
    assert (made.exit_code, made.stdout) == (2, "")
    assert error in made.stderr


def test_check_names_each_user_who_cannot_sign_in_and_repeats_no_password(tmp_path: Path) -> None:
    users = {
        "plain": 'password_hash = "sesame"', "key": 'key_hash = "sesame"', "none": "", "word": 'password = "sesame"',
        "odd": f'password_hash = "scrypt:1000:8:1:{SCRYPT}"', "huge": f'password_hash = "scrypt:1048576:8:1:{SCRYPT}"',
        "twin": f'key_hash = "{hash_key(key_of("ada"))}"',
    }  # fmt: skip
    text = "esb = 2\n" + SECTIONS["ada"] + "".join(f"[user.{name}]\n{line}\n" for name, line in users.items())
    with pytest.raises(ConfigError) as raised:
        load(write_config(tmp_path, text, {}), load_plugins())
    assert {item.message.split('"')[1] for item in raised.value.problems} == set(users)
    assert "sesame" not in str(raised.value)


async def test_a_command_uses_tls_and_a_personal_key_and_a_wrong_certificate_stops_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, registry = Authority(tmp_path).issue("server"), load_plugins()
    text = CONFIG.format(port=free_port(), cert=server.cert, key=server.key) + USERS
    config = load(write_config(tmp_path, text, {}), registry)
    elsewhere = load(write_config(tmp_path, text.replace("[bus]", '[bus]\ndata = "elsewhere"'), {}), registry)
    monkeypatch.setenv("ESB_USER_KEY", key_of("vera"))
    async with open_config_harness(config, registry, tmp_path) as harness:
        async with serve_api(harness.bus, Metrics()):
            assert (await call_http(elsewhere, read_status))["running"]
            with pytest.raises(ApiError, match="needs the role operator"):
                await call_http(elsewhere, retry_now, TargetAction(target="erp"))
        server.key.write_text("no key")
        with pytest.raises(ConfigError, match="E731"):
            async with serve_api(harness.bus, Metrics()):
                pass


async def test_users_have_the_same_rights_with_workers_and_lose_them_with_a_reload(tmp_path: Path) -> None:
    authority, port = Authority(tmp_path), free_port()
    server = authority.issue("server")
    text, url = CONFIG.format(port=port, cert=server.cert, key=server.key), f"https://127.0.0.1:{port}"
    running_bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
    running_bus.table.write_text(text + USERS)
    running_bus.start()
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=authority.cert))
    try:
        async with aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.CookieJar(unsafe=True)) as client:

            async def call(path: str, headers: dict[str, str], **body: str) -> tuple[int, str]:
                method = "POST" if body else "GET"
                async with client.request(method, url + path, headers=headers, json=body or None) as response:
                    return response.status, await response.text()

            await running_bus.ready(port)

            async def has_all_workers() -> bool:
                return "absent" not in (await running_bus.ask("/health"))[1]

            await until(has_all_workers, seconds=180)
            _, sent = await call("/inject", bearer("otto"), route="orders", body=base64.b64encode(b"Wren").decode())
            path = f"/messages/{json.loads(sent)['id']}"
            assert "Wren" in (await call(f"{path}?body=1", bearer("paula")))[1]
            assert '"withheld":true' in (await call(f"{path}?body=1", bearer("otto")))[1]
            assert (await call("/backup", bearer("otto"), place=str(tmp_path / "copy")))[0] == 403
            assert (await call("/status", {"Authorization": f"Bearer {PASSWORD}"}))[0] == 401
            assert 'esb_failed_logins_total{worker="supervisor"} 1.0' in (await call("/metrics", bearer("vera")))[1]
            assert (await call("/health", {**bearer("vera"), "Host": "esb.example.org"}))[0] == 200
            assert (await call("/health", {**bearer("vera"), "Host": "other.example.org"}))[0] == 421

            token = {"X-CSRF-Token": await sign_in(client, url, "otto")}
            assert [cookie["secure"] for cookie in client.cookie_jar] == [True]
            assert (await call("/pause", token, scope="target", name="erp", reason="upgrade", actor="ada"))[0] == 200
            actions = json.loads((await call("/actions", {}))[1])["actions"]
            assert {item["actor"] for item in actions if item["what"] == "pause"} == {"otto"}
            assert [(item["actor"], item["object"]) for item in actions if "view" in item["what"]] == [("paula", path)]

            running_bus.table.write_text(text + SECTIONS["ada"])

            async def is_signed_out() -> bool:
                return (await call("/health", {}))[0] == 401

            await until(is_signed_out, seconds=180)
            assert (await call("/health", bearer("ada")))[0] == 200
    finally:
        assert await asyncio.to_thread(running_bus.stop) == 0
