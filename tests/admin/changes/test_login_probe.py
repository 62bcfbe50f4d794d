"""One function tests the login of each adapter: it works, fails, or is not proven."""

import pytest
from support.file_bus import file_bus
from support.http_peer import answer, peer
from support.soap_lab import WSDL

from esb.admin.changes.applying import load_config
from esb.admin.changes.config_versions import apply_plan
from esb.admin.changes.target_probe import TargetsUnreachable, probe_login
from esb.admin.control_bus import create_control_bus
from esb.admin.store.config_history import requested_plan
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

HEAD = 'esb = 2\ndefaults = { owner = "ops", safe_to_repeat = true }\nsecrets.token = "file:token"\n'
FILES = {"token": "a-long-token", "lab.wsdl": WSDL}
TOKEN = 'headers = { Authorization = "Bearer secret:token" }'
SOAP = 'soap = "lab.wsdl", operation = "Upload", url = "URL"'


def config_of(target='memory = "erp"', source='memory = "in"'):
    return f'{HEAD}target.erp = {{ {target} }}\nroute.orders = {{ from = {{ {source} }}, to = ["erp"] }}\n'


def test_each_adapter_that_logs_in_has_a_probe():
    adapters = [item for item in load_plugins().components.values() if item.calls and item.kind in ("source", "target")]
    assert {(item.kind, item.name) for item in adapters if item.probe is None} == {
        ("source", "mllp"),
        ("source", "tcp"),
    }


@pytest.mark.parametrize(
    ("options", "status", "verdict"),
    [
        (f'http = "POST URL", {TOKEN}', 404, "unproven"),
        (f'http = "POST URL", {TOKEN}', 429, "unproven"),
        (f'http = "POST URL", {TOKEN}', 500, "unproven"),
        (f'http = "POST URL", {TOKEN}', 503, "fails"),
        ('http = "POST URL", headers = { Authorization = "{header.token}" }', 401, "unproven"),
        ('http = "POST URL/{message.id}?key=secret:token"', 401, "unproven"),
        ('http = "POST URL", secrets = { password = "secret:token" }', 200, "unproven"),
        (f"{SOAP}, {TOKEN}", 401, "fails"),
        (f"{SOAP}, {TOKEN}", 200, "works"),
        (f"{SOAP}, {TOKEN}", 500, "unproven"),
        (f'{SOAP}, login = {{ user = "mill", password = "secret:token" }}', 200, "unproven"),
        (f'poll = "GET URL", every = "1h", {TOKEN}', 401, "fails"),
        (f'poll = "GET URL", every = "1h", {TOKEN}', 200, "unproven"),
    ],
)
async def test_only_a_request_with_the_whole_login_proves_or_refutes_it(options, status, verdict):
    async with peer(answer(status)) as server:
        options = options.replace("URL", server.url())
        is_source = options.startswith("poll")
        text = config_of(source=options) if is_source else config_of(options)
        async with open_harness(text, files=FILES, real=["erp"]) as harness:
            config = harness.bus.config
            spec = config.routes["orders"].sources[0] if is_source else config.targets["erp"]
            found = await probe_login(spec, "route.orders" if is_source else "target.erp", harness.bus.services)
    assert (found.verdict, len(server.seen)) == (verdict, 1)


async def test_an_apply_with_a_probe_refuses_a_wrong_login_and_names_an_untested_one(tmp_path):
    (tmp_path / "token").write_text(FILES["token"])
    async with peer(answer(401), answer(405)) as server, file_bus(tmp_path, config_of()) as bus:
        (tmp_path / "routes.toml").write_text(config_of(f'http = "POST {server.url()}"'))
        config, _ = await load_config(bus)
        request = {"plan": requested_plan(bus.config, config, {}).hash, "probe": True}
        with pytest.raises(TargetsUnreachable, match="401"):
            await apply_plan(create_control_bus(bus), request)
        [warning] = (await apply_plan(create_control_bus(bus), request))["untested_logins"]
    assert warning.startswith("the login of erp is untested")
