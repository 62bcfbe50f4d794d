"""How the amqp adapter reaches a broker: TLS with certificates on both sides, virtual hosts, passwords by reference."""

import shutil
from pathlib import Path

import pytest
from support.amqp_bus import codes, running, state
from support.servers.tls_rabbit import PASSWORD, QUOTED, Guarded
from support.waiting import until

from esb.engine.bus import Bus
from esb.engine.store.journeys import read_journey
from esb.plugin.sources import Incoming


def config_text(guarded: Guarded, folder: Path, *, ca: str = "ca", cert: str = "client", vhost: str = QUOTED) -> str:
    """A target and a source over TLS; the certificates and the password lie beside the configuration."""
    for name in ("ca.pem", "stranger.pem", "client.pem", "client.key", "unknown.pem", "unknown.key"):
        shutil.copy(guarded.folder / name, folder / name)
    secret(folder, PASSWORD)
    files = [f'ca = "{ca}.pem"', *([f'cert = "{cert}.pem"', f'key = "{cert}.key"'] if cert else [])]
    login = ['user = "plant"', 'password = "secret:mq"', *files]
    url = f"amqps://127.0.0.1:{guarded.port}/{vhost}"
    lines = "\n".join(login)
    return (
        f'[secrets]\nmq = "file:mq.key"\n[target.out]\namqp = "{url}"\nrouting_key = "orders"\n{lines}\n'
        '[target.erp]\nmemory = "erp"\n[route.go]\nfrom = { memory = "in" }\nto = ["out"]\n[route.in]\n'
        f'from = {{ amqp = "{url}", queue = "orders", declare = true, {", ".join(login)} }}\nto = ["erp"]\n'
    )


def secret(folder: Path, word: str) -> None:
    (folder / "mq.key").unlink(missing_ok=True)
    (folder / "mq.key").write_text(word)
    (folder / "mq.key").chmod(0o600)


async def send(bus: Bus) -> str:
    return (await bus.inbound.inject("go", Incoming(body=b"hello"))).id


async def test_both_ways_over_tls_with_a_certificate_of_ours_and_a_virtual_host(
    guarded: Guarded, tmp_path: Path
) -> None:
    async with running(tmp_path, config_text(guarded, tmp_path)) as (bus, doubles):
        sent = await send(bus)
        await until(lambda: doubles["erp"].bodies == [b"hello"])

        async def done() -> bool:
            return await state(bus, sent) == "done"

        await until(done)


REFUSED = {
    "a broker that nobody we know vouches for": ({"ca": "stranger"}, "D481"),
    "no certificate of ours": ({"cert": ""}, "D481"),
    "a certificate that the broker does not know": ({"cert": "unknown"}, "D481"),
    "a virtual host that is not there": ({"vhost": "none"}, "D480"),
}


@pytest.mark.parametrize("case", REFUSED)
async def test_without_a_trusted_certificate_nothing_is_sent(case: str, guarded: Guarded, tmp_path: Path) -> None:
    change, code = REFUSED[case]
    async with running(tmp_path, config_text(guarded, tmp_path, **change)) as (bus, doubles):
        sent = await send(bus)

        async def tried() -> bool:
            return bool(await codes(bus, sent))

        await until(tried)
        assert set(await codes(bus, sent)) == {code}
        await until(lambda: getattr(bus.services.healths.get("route.in"), "state", "") == "down")
        assert not doubles["erp"].taken


async def test_a_wrong_password_is_reported_without_its_value_and_a_new_one_counts_at_once(
    guarded: Guarded, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    text = config_text(guarded, tmp_path)
    secret(tmp_path, "wrong-word")
    async with running(tmp_path, text) as (bus, doubles):
        sent = await send(bus)

        async def refused() -> bool:
            return "D480" in await codes(bus, sent)

        await until(refused)
        journey = await bus.store.query(read_journey, sent)
        output = caplog.text + str(journey) + str([item.reason for item in bus.services.healths.values()])
        assert "wrong-word" not in output
        assert "refused" in output
        secret(tmp_path, PASSWORD)
        await bus.pauses.resume("target", "out")
        await until(lambda: doubles["erp"].bodies == [b"hello"])
