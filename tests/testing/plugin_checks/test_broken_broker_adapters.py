"""`esb plugin check` notices the faults of adapters for a broker, and passes the right ones. The peers are those of the
manual's example for Redis Streams."""

from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest
from support.documents import blocks
from support.paths import ROOT

from esb.testing.plugin_checks import Finding, check_plugin

pytestmark = pytest.mark.redis

RIGHT = (Path(__file__).parent / "redis_plugin.txt").read_text()
(PEERS,) = (item.text for item in blocks(ROOT / "docs/tasks/write-a-broker-adapter.md") if "peers" in item.file)
IMPATIENT = "\nfrom esb.testing.plugin_checks import source_session\nsource_session.WORK_S = 4.0\n"
"""Shortens the wait for a message that never comes."""
MANY = "results = await accept.many(messages)"
IS_STORED = "if isinstance(result, esb.Accepted)]"
PASSWORD = "password = context.secret(options.password)"
EARLY, SECRET, LOOP = (
    "only after accept has returned: lost",
    "it shows no secret: in the log",
    "not block the event loop",
)
NOT_READ = "the message stays at the broker"

BROKEN = {
    "source acknowledges before it stores": (
        (MANY, f'await client.xack("orders", "esb", *dict(entries))\n        {MANY}'), EARLY,
    ),
    "target swallows an error": (
        ("raise esb.MaybeSent(str(error)) from error", "return None"), "ends after sending is MaybeSent: lost",
    ),
    "target blocks the loop": (("# it works", "\n        time.sleep(0.3)"), LOOP),
    "target logs the password": ((PASSWORD, f"{PASSWORD}\n    log.info(password)"), SECRET),
    "source reads with NOACK": (("noack=False", "noack=True"), EARLY),
    "source acknowledges after Busy and StoreError": (
        (IS_STORED, "]"),
        "after Busy the message stays with its sender: lost",
        "after StoreError the message stays with its sender: lost",
    ),
    "source blocks the loop": (("        if stored:\n", "        if stored:\n            time.sleep(0.3)\n"), LOOP),
    "target leaves the retries of the library on": (("NoBackoff(), 0", "NoBackoff(), 3"), "MaybeSent: sent twice"),
    "source acknowledges a whole page when its first entry is stored": (
        (IS_STORED, "if isinstance(results[0], esb.Accepted)]"), "only the stored messages are acknowledged: lost",
    ),
    "source never reads its pending entries again": (
        ('await self.read(client, "0") or ', ""),
        "after Busy the message stays with its sender: the message is neither refused nor passed",
        f"read again after a start: {NOT_READ}",
        f"after a crash has the same id: {NOT_READ}",
    ),
    "source swallows every connection error and tries again": (
        (
            "await self.consume(accept)",
            "while True:\n            with suppress(esb.Unavailable):\n                await self.consume(accept)\n            await asyncio.sleep(0.1)",
        ),
        "reports an outage of the peer, and goes on after it: silent",
    ),
    "source has no time limit": (("timeout(60)", "timeout(None)"), "goes silent: the peer answers nothing"),
    "source gives no id": (("source_id=key.decode(), ", ""), "after a crash has the same id: accepted twice"),
    "source logs the password when the login is refused": (
        ("raise esb.Unauthorized(", 'log.error("%s is wrong", password)\n            raise esb.Unauthorized('), SECRET,
    ),
    "target logs the password at DEBUG": ((PASSWORD, f"{PASSWORD}\n    log.debug(password)"), SECRET),
    "target tries each dead idle connection": (
        ("            await self.close_idle()\n", ""), "after a restart of the peer: it had 4 connections",
    ),
    "target takes a refused login for an outage": (
        ("raise esb.Unauthorized(", "raise esb.Unavailable("), "a refused login is Unauthorized: with a wrong secret",
    ),
}  # fmt: skip
"""For each fault: the change that causes it, and parts of its findings, as `RULE: DETAIL`."""
REPEATED = {
    "source acknowledges before it stores",
    "target swallows an error",
    "target blocks the loop",
    "source blocks the loop",
    "target logs the password",
}
"""CI finds these faults without a broker, in test_broken_adapters.py."""
CASES = [pytest.param(name, marks=[pytest.mark.soak] if name in REPEATED else []) for name in BROKEN]
Checks = dict[str, Future[list[Finding]]]


def write(folder: Path, name: str) -> Path:
    """The plugin with only the component of this name's kind, and with its fault."""
    other = "target" if name.startswith("source") else "source"
    text = RIGHT.replace(f"@esb.hook\ndef esb_{other}s", "def unused")
    if name in BROKEN:
        old, new = BROKEN[name][0]
        assert text.count(old) == 1, old
        text = text.replace(old, new) + IMPATIENT
    (folder / "streams").mkdir(mode=0o755)
    for file, content in {"__init__.py": text, "peers.py": PEERS}.items():
        (folder / "streams" / file).write_text(content)
        (folder / "streams" / file).chmod(0o644)
    return folder / "streams"


@pytest.fixture(scope="module")
def checks(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Checks:
    """The checks of the selected tests. They mostly wait, so several run at once.

    All end before the first test, because pytest changes the environment between tests, while a check would copy it.
    """
    names = [item.callspec.params["name"] for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(8) as pool:
        return {
            name: pool.submit(check_plugin, write(tmp_path_factory.mktemp("redis"), name)) for name in sorted(names)
        }


@pytest.mark.parametrize("name", CASES)
def test_a_broken_adapter_is_noticed(checks: Checks, name: str) -> None:
    broken = "\n".join(f"{item.rule}: {item.detail}" for item in checks[name].result() if not item.passed)
    assert [part for part in BROKEN[name][1:] if part not in broken] == [], broken
    assert "known-to-the-peer" not in broken and "wrong-secret" not in broken


@pytest.mark.parametrize("name", ["source", "target"])
def test_the_right_adapter_keeps_every_rule(checks: Checks, name: str) -> None:
    others = [item.detail for item in checks[name].result() if not (item.passed and item.tried)]
    assert others == (['its peer has no move "other"'] if name == "target" else [])
