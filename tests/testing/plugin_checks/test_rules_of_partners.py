"""`esb plugin check` notices an adapter that drops or alters content, or hides something from `esb check`."""

import pytest

from esb.testing.plugin_checks import check_plugin

pytestmark = pytest.mark.slow

PLUGIN = """
import asyncio
from contextlib import asynccontextmanager, nullcontext, suppress
import esb, msgspec

MAILBOX = []

class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    box: str
    ca: str | None = None
    password: str = ""
    token: esb.Secret | None = None
    pass_headers: list[str] = []

class Box:
    async def deliver(self, delivery):
        SCRIPT.receive((await delivery.body()).decode(errors="replace").encode())

    async def run(self, accept):
        while True:
            await asyncio.sleep(0.01)
            for body, done in MAILBOX[:1]:
                if body:
                    with suppress(esb.MessageError):  # else the check waits half a minute for the next message
                        await accept(esb.Incoming(body=body.decode(errors="ignore").encode(), can_reject=False))
                MAILBOX.pop(0)
                done.set()

@asynccontextmanager
async def target_peer(script):
    global SCRIPT
    SCRIPT = script
    yield {}

@asynccontextmanager
async def source_peer(folder):
    async def send(body):
        MAILBOX.append((body, done := asyncio.Event()))
        await done.wait()
        return "yes"
    MAILBOX.clear()
    yield esb.SourcePeer({}, send)

def declare(kind, example, **more):
    sample = esb.Sample(body=b"order", other=b"other", moves=("yes",), target_peer=target_peer, source_peer=source_peer)
    return [esb.Component(kind=kind, name="box", about="A box", options=Options, main="box", example=example, sample=sample,
                          open=lambda options, context: nullcontext(Box()), **more)]

@esb.hook
def esb_targets():
    return declare("target", 'box = "a"', locations=lambda options: [esb.Location("here", options.box)])

@esb.hook
def esb_sources():
    return declare("source", 'from = { box = "a" }')
"""


@pytest.fixture(scope="module")
def broken(tmp_path_factory):
    path = tmp_path_factory.mktemp("box") / "box.py"
    path.write_text(PLUGIN)
    return [f"{item.component}: {item.rule}: {item.detail}" for item in check_plugin(path) if not item.passed]


@pytest.mark.parametrize(
    "finding",
    [
        "source box: nothing is acknowledged that was not understood: lost",
        "source box: a letter in another encoding",
        "target box: a letter in another encoding",
        "target box: pass_headers",
        "target box: esb check names a file that is missing: the check is silent about ca",
        "source box: esb check finds a route that feeds itself: only the target",
        "target box: the name of a secret is never sent in its place: the option password",
        "target box: esb check finds a login without TLS: esb cannot see whether token",
    ],
)
def test_a_broken_rule_is_named(broken, finding):
    assert [line for line in broken if line.startswith(finding)], broken
