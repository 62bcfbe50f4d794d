"""How the bus reaches its own broker: TLS with certificates on both sides, a virtual host, a password by reference."""

import shutil
from pathlib import Path
from uuid import uuid4

import pytest
from support.nodes import PLAIN, node
from support.servers.tls_rabbit import PASSWORD, QUOTED, Guarded
from support.waiting import until


def config_text(guarded: Guarded, folder: Path, ca: str = "ca", cert: str = "client") -> str:
    """The certificates and the password lie beside the configuration."""
    folder.mkdir()
    for name in (f"{ca}.pem", f"{cert}.pem", f"{cert}.key"):
        shutil.copy(guarded.folder / name, folder / name)
    (folder / "mq.key").write_text(PASSWORD)
    (folder / "mq.key").chmod(0o600)
    login = (
        f'broker_user = "plant"\nbroker_password = "secret:mq"\nbroker_ca = "{ca}.pem"\n'
        f'broker_cert = "{cert}.pem"\nbroker_key = "{cert}.key"\n[secrets]\nmq = "file:mq.key"\n[defaults]'
    )
    return PLAIN.replace("[defaults]", login, 1)


async def test_deliveries_go_over_tls_with_a_certificate_of_ours_and_a_virtual_host(
    guarded: Guarded, tmp_path: Path
) -> None:
    url = f"amqps://127.0.0.1:{guarded.port}/{QUOTED}"
    async with node(tmp_path, url, config_text(guarded, tmp_path / "a"), f"g{uuid4().hex[:8]}") as one:
        sent = (await one.send("{}")).id
        await until(lambda: one.targets["erp"].taken)
        assert [item.id for item in one.targets["erp"].taken] == [f"{sent}.erp"]
        await one.is_up()


@pytest.mark.parametrize(("ca", "cert"), [("stranger", "client"), ("ca", "unknown")])
async def test_without_a_trusted_certificate_a_node_delivers_by_itself(
    ca: str, cert: str, guarded: Guarded, tmp_path: Path
) -> None:
    url = f"amqps://127.0.0.1:{guarded.port}/{QUOTED}"
    async with node(tmp_path, url, config_text(guarded, tmp_path / "a", ca, cert), f"g{uuid4().hex[:8]}") as one:
        sent = (await one.send("{}")).id
        await until(lambda: "no response yet" not in one.bus.services.healths["broker"].reason)
        assert one.bus.services.healths["broker"].state == "degraded"
        assert PASSWORD not in one.bus.services.healths["broker"].reason
        await until(lambda: one.targets["erp"].taken)
        assert one.targets["erp"].taken[0].id.startswith(sent)
