"""`esb mock` stands in for a target: the bus takes its answers as those of the real one."""

import subprocess
from pathlib import Path

import pytest
from support import forked
from support.command_bus import CommandBus
from support.ports import free_port
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.prices]
http = "GET http://127.0.0.1:PORT/{body}"
[target.out]
file = "out"
name = "it"
[route.orders]
from = { memory = "orders" }
do = [
  { read = "json" },
  { enrich = "prices", with = "{body.sku}", into = "body.price" },
  { set = { "body.price" = 'body.price.eur' } },
  { write = "json" },
]
to = ["out"]
"""


@pytest.mark.parametrize("reply", ['{"eur": "1.25"}', "<eur>1.25</eur>"])
def test_the_bus_classifies_a_scripted_reply_like_a_real_one(reply: str, tmp_path: Path) -> None:
    bus = CommandBus(tmp_path, CONFIG.replace("PORT", str(free_port())))
    words = [*forked.esb(), "mock", "prices", "--reply", reply, "--count", "1", "-f", str(tmp_path / "routes.toml")]
    with subprocess.Popen(words) as stand_in, bus.running():
        bus.accepted("orders", '{"sku": "A"}')
        block_until(lambda: bus.json("status")["targets"][1]["delivered"] == 1)
        assert stand_in.wait() == 0
    assert (tmp_path / "out" / "it").read_text() == '{"sku":"A","price":"1.25"}'
