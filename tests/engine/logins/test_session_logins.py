"""Only a login proves a password: an open session does not let wrong logins go on (R17)."""

from pathlib import Path
from typing import Any

import pytest
import tomlkit
from support import session_partners as partners
from support.servers import dovecot
from support.servers.kafka import PASSWORD, USER, Kafka
from support.session_partners import Partner
from support.shared_login import NAMES, paused, running, send
from support.waiting import until

from esb.admin.monitoring import lag_meter
from esb.engine.bus import Bus
from esb.network import server_pool
from esb.plugin.registry import load_plugins

TARGETS = {
    **dict.fromkeys(("amqp", "mqtt", "stomp"), partners.broker),
    **dict.fromkeys(("sql", "mariadb"), partners.database),
    **dict.fromkeys(("ftp", "smb"), partners.file_server),
    **dict.fromkeys(("cookie", "oauth2", "login"), partners.http),
    "sftp": partners.sftp,
    "smtp": partners.smtp,
}
MARKS = {
    "sql": pytest.mark.postgres,
    "mariadb": pytest.mark.mariadb,
    "ftp": pytest.mark.vsftpd,
    "smb": pytest.mark.samba,
}
WITH_OWN_TEST = {"kafka", "imap"}
WITH_SESSIONS_OF_HTTP = {"http", "poll", "soap"}
WITH_LOGIN_IN_EACH_CALL = {"as2", "eventbridge", "ldap", "s3", "sqs"}
WITHOUT_LOGIN = {"mllp", "tcp"}


def write_config(folder: Path, partner: Partner, *, as_sources: bool = False, probe: str = "5m") -> Path:
    routes: dict[str, Any] = {}
    targets: dict[str, Any] = {}
    for name in NAMES:
        memory = {"memory": name}
        source = {**partner.options, "imap": f"{partner.options['imap']}/{name}"} if as_sources else memory
        routes[name] = {"from": source, "do": [{"read": "json"}], "to": [name]}
        targets[name] = memory if as_sources else dict(partner.options)
    document = {
        "esb": 2,
        "defaults": {"owner": "it@example.org"},
        "secrets": {"erp": "file:password"},
        "retry": {"patient": {"transient": {"first": "10ms"}, "auth": {"probe": probe}}},
        "auth": partner.auth,
        "target": targets,
        "route": routes,
    }
    (folder / "routes.toml").write_text(tomlkit.dumps(document))
    return folder / "routes.toml"


async def list_waiting(bus: Bus) -> set[str]:
    query = "SELECT target FROM delivery WHERE state != 'delivered'"
    return {target for (target,) in await bus.store.query(lambda reading: reading.execute(query).fetchall())}


async def deliver_what_can_be(bus: Bus, *names: str) -> None:
    async def has_ended() -> bool:
        return await list_waiting(bus) <= set(paused(bus))

    await send(bus, *names)
    await until(has_ended)


async def change_password(folder: Path, partner: Partner, *, session_lasts: bool = True) -> None:
    (folder / "password").write_text(partner.password)
    async with running(write_config(folder, partner)) as bus:
        await deliver_what_can_be(bus, "t0")
        assert not paused(bus)
        before = partner.count_logins()
        (folder / "password").write_text("a-wrong-one")
        for _ in range(3):
            await deliver_what_can_be(bus, *NAMES * 2)
        assert 1 <= partner.count_logins() - before <= 4
        assert ("t0" not in paused(bus)) == session_lasts
        (folder / "password").write_text(partner.password)
        await bus.maintenance.run_once()
        await deliver_what_can_be(bus)
        assert not await list_waiting(bus)


def test_each_adapter_that_calls_a_server_is_listed() -> None:
    components = load_plugins().components.values()
    calling = {item.name for item in components if item.kind in ("source", "target") and item.calls is not None}
    assert calling <= {*TARGETS, *WITH_OWN_TEST, *WITH_SESSIONS_OF_HTTP, *WITH_LOGIN_IN_EACH_CALL, *WITHOUT_LOGIN}


@pytest.mark.parametrize("name", [pytest.param(name, marks=MARKS.get(name, pytest.mark.slow)) for name in TARGETS])
@pytest.mark.soak(ci_step=2)
async def test_ten_targets_send_at_most_four_wrong_logins_beside_an_open_session(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_pool, "NO_GROWTH_S", 0.01)
    async with TARGETS[name](name, tmp_path) as partner:
        await change_password(tmp_path, partner, session_lasts=name not in ("oauth2", "login"))


async def test_ten_targets_of_kafka_send_at_most_four_wrong_logins(kafka: Kafka, tmp_path: Path) -> None:
    options = {"kafka": kafka.login_address, "topic": kafka.make_topic(), "user": USER}
    async with partners.counted(options, PASSWORD) as partner:
        await change_password(tmp_path, partner)


async def test_the_questions_for_the_lag_of_a_source_send_at_most_four_wrong_logins(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lag_meter, "INTERVAL_S", 0)
    options = {"kafka": kafka.login_address, "topic": kafka.make_topic(), "user": USER}
    (tmp_path / "password").write_text(PASSWORD)
    async with partners.counted(options, PASSWORD) as partner:
        file = write_config(tmp_path, partner)
        document = tomlkit.loads(file.read_text())
        document["route"]["t0"]["from"] = {**partner.options, "group": "lag"}
        file.write_text(tomlkit.dumps(document))
        async with running(file) as bus:
            lags = bus.parts[lag_meter.SourceLags]

            async def ask() -> lag_meter.LagReading:
                last = lags.reading("route.t0")
                await lags.ask_due()
                await until(lambda: lags.reading("route.t0") is not last)
                return lags.reading("route.t0")

            await until(lambda: bus.services.healths["route.t0"].state == "up" and lags.reading("route.t0").lag)
            before = partner.count_logins()
            (tmp_path / "password").write_text("a-wrong-one")
            readings = [await ask() for _ in range(7)]
            assert readings[-1].error
            assert partner.count_logins() - before <= 4
            (tmp_path / "password").write_text(PASSWORD)
            assert (await ask()).lag is not None


@pytest.mark.dovecot
async def test_ten_sources_of_imap_send_at_most_four_wrong_logins(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("a-wrong-one")
    with dovecot.dovecot() as server:
        options = {"imap": f"imap://127.0.0.1:{server.port}", "user": server.new_user(), "tls": {"ca": str(server.ca)}}
        async with (
            partners.counted(options, dovecot.PASSWORD) as partner,
            running(write_config(tmp_path, partner, as_sources=True)) as bus,
        ):
            await until(lambda: sum(health.code == "D430" for health in bus.services.healths.values()) == len(NAMES))
            assert partner.count_logins() <= 4


async def test_one_probe_logs_in_for_all_uses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "password").write_text("the-next-one")
    async with (
        partners.http("login", tmp_path) as partner,
        running(write_config(tmp_path, partner, probe="300ms")) as bus,
    ):
        begun = bus.clock.now()
        await deliver_what_can_be(bus, *NAMES)
        await until(lambda: partner.count_logins() >= 6)
        assert partner.count_logins() <= 4 + (bus.clock.now() - begun) / 0.3
        monkeypatch.setattr(partners, "PASSWORD", "the-next-one")
        await until(lambda: not paused(bus))
