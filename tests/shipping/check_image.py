"""The image runs alone, on a read-only file system."""

from pathlib import Path

import pytest
from shipping.container import Container
from shipping.shell import replace_in
from shipping.signing import SEND_PAYMENT, format_signing_route, make_private_key
from support.waiting import block_until

pytestmark = pytest.mark.usefixtures("empty_machine")

ORDERS = """
[target.out]
file = "/bus/var/out"
name = "{body.id}.json"
[route.orders]
from = { http = "POST /orders", open = true }
do = [{ read = "json" }]
to = ["out"]
"""


@pytest.mark.parametrize("options", ["", "--init"])
def test_the_image_delivers_is_healthy_and_stops_cleanly(tmp_path: Path, options: str) -> None:
    container = Container(tmp_path, ORDERS)
    container.start(more_options=f"--health-interval 1s {options}", has_tmp=False)
    container.shell.run("""curl -fsS --data '{"id": 7}' 127.0.0.1:8080/orders""")
    container.shell.repeat("docker exec esb test -s /bus/var/out/7.json")
    container.shell.repeat("docker inspect --format '{{.State.Health.Status}}' esb | grep -x healthy")
    container.shell.run("docker stop esb")
    assert container.shell.run("docker wait esb") == "0\n"
    assert "WARN" not in container.shell.run("docker logs esb")


def start_signing(folder: Path, *, has_tmp: bool = True) -> Container:
    container = Container(folder, format_signing_route("file:/run/key.asc", "/bus/var/bank"))
    make_private_key(container.shell, "key.asc")
    container.start(more_options=f"--volume {folder}/key.asc:/run/key.asc:ro", has_tmp=has_tmp)
    container.shell.run(SEND_PAYMENT)
    return container


def test_the_helpers_of_gpg_leave_no_zombie(tmp_path: Path) -> None:
    container = start_signing(tmp_path)
    container.shell.repeat("docker exec esb sh -c 'test -s /bus/var/bank/*.pgp'")
    container.shell.run("docker exec esb sh -c 'kill $(pgrep -x gpg-agent)'")
    block_until(lambda: not container.shell.succeeds("docker exec esb pgrep -x gpg-agent"), seconds=30)
    assert container.list_zombies() == []


def test_no_private_key_survives_a_killed_container(tmp_path: Path) -> None:
    container = start_signing(tmp_path)
    container.shell.repeat("docker exec esb sh -c 'test -s /bus/var/bank/*.pgp'")
    (key,) = container.shell.run("docker exec esb find /tmp -name '*.key'").split()
    container.shell.run("docker kill esb; docker wait esb; docker start esb")
    container.wait_for_bus()
    container.shell.run(f"docker exec esb test ! -e {key}")


def test_without_a_temporary_folder_the_error_says_so(tmp_path: Path) -> None:
    container = start_signing(tmp_path, has_tmp=False)
    container.shell.repeat("docker exec esb esb messages | grep 'no folder for temporary files'")

    replace_in(tmp_path / "shop/routes.toml", "/payments", "/transfers")
    assert "S587" in container.shell.fail("docker exec esb esb plan")
