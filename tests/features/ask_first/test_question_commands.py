"""What an operator sees and does while a question waits, with an encrypted store."""

import base64

import pytest
from support.command_bus import CommandBus
from support.documents import Neighbour
from support.ports import free_port
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
data = "var"
http = "127.0.0.1:{http}"
encrypt = "secret:store"
[secrets]
store = "file:key"
[defaults]
owner = "tests@example.org"
[target.shop]
http = "POST http://127.0.0.1:{port}/orders"
ask_first = {{ target = "find", arrived = "reply > 0", not_arrived = "reply == 0" }}
[target.find]
http = "GET http://127.0.0.1:{port}/{{body.id}}"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
keys = {{ order = "{{body.id}}" }}
to = ["shop"]
"""


def test_the_wait_and_the_answer_show_in_the_journey_and_an_erasure_ends_the_wait(tmp_path):
    shop = Neighbour()
    shop.answer = lambda path, body: (504, b"") if body else (200, b"1")
    (tmp_path / "key").write_bytes(base64.b64encode(bytes(range(32))))
    (tmp_path / "key").chmod(0o600)
    text = CONFIG.format(http=free_port(), port=shop.port)
    bus = CommandBus(tmp_path, text)
    with shop.there(), bus.running():
        uid = bus.accepted("orders", '{"id": "A-4711"}')
        block_until(lambda: "D560" in bus.call("trace", uid).output)
        assert "it may have arrived, so find is asked after 5m" in bus.call("trace", uid).output
        assert "the first request could still arrive" in bus.call("waiting").output
        erased = bus.call("subject", "erase", "order=A-4711", "--reason", "a request", "--yes")
        assert erased.exit_code == 0, erased.output
        assert "dropped" in bus.call("messages", "show", uid).output
        (tmp_path / "routes.toml").write_text(text.replace('"reply == 0"', '"reply == 0", after = "100ms"'))
    with shop.there(), bus.running():
        uid = bus.accepted("orders", '{"id": "A-4712"}')
        block_until(lambda: ": it has arrived: find answered 200" in bus.call("trace", uid).output, pause=0.2)
