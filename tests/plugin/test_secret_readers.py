"""The hook `esb_secrets`, and the values that are kept of its readers."""

import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.dry_runs import run_command
from support.waiting import block_until

from esb import SecretMissing, hook
from esb.config.loader import load
from esb.config.tools.diff import compare_configs
from esb.config.tools.json_schema import build_schema
from esb.plugin.registry import load_plugins
from esb.plugin.secret_readers import RENEW_AFTER_S, RETRY_AFTER_S, CachedSecret
from esb.testing.harness import open_harness, write_config

CONFIG = 'esb = 2\n[bus]\nplugins = "plugins"\n[secrets]\nerp = "store:a/b"\n'
PLUGIN = "from esb import hook\n@hook\ndef esb_secrets():\n    return %s\n"


class Store:
    """A reader that gives or raises `answer`, and a clock."""

    def __init__(self, answer: Any) -> None:
        self.answer, self.now = answer, 0.0
        self.threads: list[threading.Thread] = []
        self.is_open = threading.Event()
        self.is_open.set()
        self.secret = CachedSecret(self.read, "store:a", lambda: self.now)

    def read(self, location: str) -> Any:
        self.threads.append(threading.current_thread())
        self.is_open.wait()
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def renew_after(self, seconds: float) -> None:
        asked = len(self.threads)
        self.now += seconds
        with suppress(SecretMissing):
            self.secret.read()
        block_until(lambda: len(self.threads) > asked, pause=0.002)
        self.threads[-1].join()

    @hook
    def esb_secrets(self) -> dict[str, Any]:
        return {"store": self.read}


def test_a_value_is_renewed_once_a_minute_and_nobody_waits_for_that() -> None:
    store = Store("first")
    assert [store.secret.read(), store.secret.read(), len(store.threads)] == ["first", "first", 1]
    store.is_open.clear()
    store.answer, store.now = "second", RENEW_AFTER_S
    assert [store.secret.read(), store.secret.read()] == ["first", "first"]
    store.is_open.set()
    block_until(lambda: store.secret.read() == "second", pause=0.002)
    assert len(store.threads) == 2


def test_the_last_value_outlives_a_failure_which_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    store = Store("first")
    store.secret.read()
    store.answer = SecretMissing("it is sealed")
    store.renew_after(RENEW_AFTER_S)
    store.renew_after(RETRY_AFTER_S)
    assert store.secret.read() == "first"
    assert caplog.messages == ["E180 store:a: it is sealed. Its last value stays in use"]


@pytest.mark.parametrize("answer", [ValueError("token hunter2"), b"hunter2", None, " "], ids=repr)
def test_a_faulty_reader_gives_no_value_shows_nothing_and_is_asked_again(answer: Any) -> None:
    store = Store(answer)
    with pytest.raises(SecretMissing, match="its plugin r") as missing:
        store.secret.read()
    assert "hunter2" not in str(missing.value)
    store.answer = "right"
    store.renew_after(RETRY_AFTER_S)
    assert store.secret.read() == "right"


async def test_a_bus_reads_the_secrets_of_plugins_outside_its_event_loop_and_hides_them() -> None:
    store = Store("hunter2")
    async with open_harness('esb = 2\n[secrets]\na = "store:a"\n', plugins=[store]) as harness:
        await harness.apply_config('esb = 2\n[secrets]\na = "store:a"\nb = "store:b"\n')
        assert harness.bus.services.secret("secret:a") == harness.bus.services.secret("secret:b") == "hunter2"
        assert "hunter2" in harness.bus.services.secrets.known_values()
    assert len(store.threads) == 2
    assert threading.current_thread() not in store.threads


def test_a_plan_shows_a_changed_reference(tmp_path: Path) -> None:
    registry = load_plugins(extra=[Store("hunter2")])
    before, after = (load(write_config(tmp_path, f'esb = 2\nsecrets.a = "store:{at}"', {}), registry) for at in "ab")
    [difference] = compare_configs(before, after)
    assert b"store:b" in msgspec.json.encode(difference)


def test_a_scheme_is_known_only_with_its_plugin(tmp_path: Path) -> None:
    file = str(write_config(tmp_path, CONFIG, {"plugins/other.py": ""}))
    assert "E170" in run_command("check", "-f", file)[1]
    (tmp_path / "plugins/store.py").write_text(PLUGIN % '{"store": str.upper}')
    code, output = run_command("secrets", "check", "--json", "-f", file)
    assert (code, "store:a/b" in output, "A/B" in output) == (0, True, False)


@pytest.mark.slow
def test_the_schema_for_editors_knows_the_scheme_of_a_plugin() -> None:
    assert "|store)" in str(build_schema(load_plugins(extra=[Store("")]))["properties"]["secrets"])


@pytest.mark.parametrize(
    ("readers", "code"), [('{"env": str}', "E137"), ('{"a": 1}', "E135"), ('{"store": str}', "E131")]
)
def test_a_plugin_cannot_take_a_scheme_that_exists(tmp_path: Path, readers: str, code: str) -> None:
    (tmp_path / "mine.py").write_text(PLUGIN % readers)
    refused = [plugin.refused[:4] for plugin in load_plugins(tmp_path, extra=[Store("")]).plugins if plugin.refused]
    assert refused == [code]
