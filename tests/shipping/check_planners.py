"""Under load, planners start within the restrictions of the unit and of the container, and each order arrives."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from urllib.request import urlopen

import pytest
from shipping.container import Container
from shipping.service import Service
from shipping.shell import WAIT_TIMEOUT_S, Shell
from support.waiting import block_until

SENDERS = 8
LINES = "".join(f'<Line no="{number}"><Sku>A{number}</Sku><Qty>2</Qty></Line>' for number in range(1000))
ROUTE = """
[target.totals]
file = "{folder}"
name = "{{message.id}}.json"
[map.total]
total = 'body.Order.Line.map(line, decimal(line.Qty) * int(line["@no"])).sum()'
[route.large]
from = {{ http = "POST /large", open = true }}
do = [{{ read = "xml", arrays = ["Order.Line[*]"] }}, {{ map = "total" }}, {{ write = "json" }}]
to = ["totals"]
"""
FORCE_PLANNERS = "_ESB_FORCE_PLANNERS=2"
"""On a busy machine the bus would not get the half core from which it starts planners by itself."""
FIND_PLANNERS = "pgrep --full '[p]lanner_pool'"


@contextmanager
def sending() -> Iterator[list[bytes]]:
    """Sends large orders as fast as the bus takes them, and collects its responses."""
    responses: list[bytes] = []
    has_ended = Event()

    def send() -> None:
        while not has_ended.is_set():
            with urlopen("http://127.0.0.1:8080/large", f"<Order>{LINES}</Order>".encode()) as response:
                responses.append(response.read())

    with ThreadPoolExecutor(SENDERS) as pool:
        senders = [pool.submit(send) for _ in range(SENDERS)]
        try:
            yield responses
        finally:
            has_ended.set()
    for sender in senders:
        sender.result()


def check_load(esb: Callable[[str], str], totals: Path) -> None:
    """Loads the bus until planners work, and kills one of them as the kernel would."""
    with sending() as responses:
        block_until(lambda: "further process" in esb("status --all"), seconds=WAIT_TIMEOUT_S, pause=2)
        planner = Shell().run(FIND_PLANNERS).split()[0]
        Shell().run(f"kill -KILL {planner}")
        sent_before = len(responses)
        block_until(lambda: len(responses) > sent_before + 10 * SENDERS, pause=0.5)
    block_until(lambda: len(list(totals.glob("*.json"))) == len(responses), seconds=WAIT_TIMEOUT_S, pause=0.5)
    assert {file.read_text() for file in totals.glob("*.json")} == {'{"total":999000}'}
    esb("account")


def test_planners_work_under_the_unit(service: Service) -> None:
    service.configure(ROUTE.format(folder="/srv/esb/totals"))
    service.install()
    service.override(f"Environment={FORCE_PLANNERS}")
    service.shell.run("systemctl start esb")
    check_load(service.esb, Path("/srv/esb/totals"))
    assert service.read_property("NRestarts") == "0"
    service.shell.run("systemctl stop esb")
    assert service.read_property("Result") == "success"
    service.shell.fail(FIND_PLANNERS)


@pytest.mark.usefixtures("empty_machine")
def test_planners_work_in_a_read_only_container(tmp_path: Path) -> None:
    container = Container(tmp_path, ROUTE.format(folder="/bus/var/totals"))
    container.start(more_options=f"--env {FORCE_PLANNERS} --cap-drop ALL --security-opt no-new-privileges:true")
    volume = container.shell.run("docker volume inspect --format '{{.Mountpoint}}' esb-data").strip()
    check_load(container.esb, Path(volume, "totals"))
    assert container.list_zombies() == []
    container.shell.run("docker stop esb")
    assert container.shell.run("docker wait esb") == "0\n"
