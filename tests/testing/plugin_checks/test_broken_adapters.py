"""`esb plugin check` notices adapters that lose, double, block, leak or reveal secrets, and passes the right one."""

import socket
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from esb import ConfigError
from esb.testing.plugin_checks import Finding, check_plugin
from esb.testing.plugin_checks.trial import NO_LOGIN, NO_SERVER

pytestmark = pytest.mark.slow

RIGHT = (Path(__file__).parent / "lab_plugin.txt").read_text()
READ = "answer = await reader.readuntil(END)"
SEND = "writer.write(body + END)\n"
CANCELLED = "self.drop()  # its answer may still come\n            raise\n"
LEAKS, ENDS, SECRET = "leaks nothing", "it ends when it is cancelled", "it shows no secret"

BROKEN = {
    "target returns before the answer": ("a refusal is Rejected: lost", (SEND, f"{SEND}        return None\n")),
    "target counts refusals and no answer as delivered": (
        "ends after sending is MaybeSent: lost",
        ('raise Rejected("refused")', "pass"),
        ('raise Throttled("later")', "pass"),
        ('raise MaybeSent("the connection has ended") from error', "return None"),
    ),
    "source acknowledges Busy": ("after Busy the message stays with its sender: lost", ('return b"AR"', 'return b"AA"')),
    "target sends twice": (
        "each message once: sent twice",
        (SEND, f"{SEND}        {SEND}"),
        (READ, f"await reader.readuntil(END)\n            {READ}"),
    ),
    "target blocks the loop": ("block the event loop", ('return Receipt(note="accepted")', "time.sleep(0.4)")),
    "target leaks a connection a message": (LEAKS, ("self.link or await", "KEPT.append(self.link) or await")),
    "target notes its password": (f"{SECRET}: in a note", ('note="accepted"', 'note=f"as {self.password}"')),
    "target swallows its cancellation": (f"{ENDS}: it was cancelled and returned", (CANCELLED, "return None\n")),
    "source swallows its cancellation": (
        ENDS,
        ("await asyncio.Event().wait()", "while True:\n                with suppress(BaseException):\n                    await asyncio.sleep(9)"),
    ),
    "source acknowledges before it stores": (
        "only after accept has returned: lost",
        ("await self.accept(", 'writer.write(b"AA" + END)\n            await self.accept('),
    ),
    "target ignores the timeout": (
        ENDS,
        (READ, "reading = asyncio.ensure_future(reader.readuntil(END))\n            answer = await asyncio.shield(reading)"),
        (CANCELLED, "answer = await reading\n"),
    ),
    "target never closes": (LEAKS, ("target.drop()  # at the end", "KEPT.append(target)")),
    "source never closes its port": (LEAKS, ("self.server.close()", "pass")),
    "source closes its port after the first client": (
        "second client: the peer cannot send",
        ("self.tasks.add(", "self.server.close()\n        self.tasks.add("),  # before the answer, or the second client races it
    ),
    "codec loses separators and line ends": ("read and written unchanged: at byte 13", ('line.split("|") for', '[cell for cell in line.split("|") if cell] for'), ('.split("\\r")', ".splitlines()"), ("MSH|1|a\\rPID||b", "MSH|1|a\\rPID|b|")),
    "codec raises IndexError": ("raise DecodeError: IndexError", ('not body.startswith(b"MSH")', "body[2] != 72")),
    "target leaves a foreign error": ("IncompleteReadError", ("except (OSError, EOFError) as", "except OSError as")),
    "target takes a late answer": (
        "late answer is not taken for the next message: lost",
        (CANCELLED, "raise\n"),
        ('key != body.split(b"|")[1]', 'key == b"0"'),
    ),
    "target says MaybeSent before it is connected": ("nothing was sent, but MaybeSent", ("raise Unavailable(", "raise MaybeSent(")),
    "target counts a refused batch as delivered": (
        "a refused batch does not count as delivered: lost",
        ("    def drop(self):", "    async def deliver_many(self, batch):\n        return [None] * len(batch)\n\n    def drop(self):"),
    ),
    "source logs its password": (f"{SECRET}: in the log", ("self.accept = accept", "self.accept = accept\n        logging.info(self.password)")),
    "source gives two messages one claim": ("have the claim", ("Incoming(body=message)", 'Incoming(body=message, source_id="1")')),
    "source gives a field that it does not declare": (
        "it gives source.line, which",
        ("Incoming(body=message)", 'Incoming(body=message, about={"line": 1})'),
        ('kind="source",', 'kind="source", source_fields=lambda options: ["peer"],'),
    ),
    "target ends the process": ("the process of the check has ended", (SEND, "__import__('os')._exit(3)\n")),
}  # fmt: skip
"""For each fault: a part of the finding, as `RULE: DETAIL`, and the changes that cause it."""


def write(folder: Path, kind: str, *changes: tuple[str, str]) -> Path:
    """The plugin with only its component of this kind, after these changes."""
    text = RIGHT
    for other in {"source", "target", "codec"} - {kind}:
        text = text.replace(f"@hook\ndef esb_{other}s", "def unused")
    for old, new in changes:
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    (folder / "lab.py").write_text(text)
    (folder / "lab.py").chmod(0o644)
    return folder / "lab.py"


def broken(findings: list[Finding]) -> list[str]:
    return [f"{item.rule}: {item.detail}" for item in findings if not item.passed]


def test_every_broken_adapter_is_noticed(tmp_path_factory: pytest.TempPathFactory) -> None:
    """The checks mostly wait, so several run at once."""
    checks: dict[str, Future[list[Finding]]] = {}
    with ThreadPoolExecutor(6) as pool:
        for name, (_, *changes) in BROKEN.items():
            checks[name] = pool.submit(check_plugin, write(tmp_path_factory.mktemp("lab"), name.split()[0], *changes))
    found = {name: broken(check.result()) for name, check in checks.items()}
    assert {name: texts for name, texts in found.items() if not any(BROKEN[name][0] in text for text in texts)} == {}
    assert "sample-secret" not in str(found)


@pytest.mark.parametrize("kind", ["target", "source", "codec"])
def test_the_right_adapter_passes_and_its_secret_needs_no_section(tmp_path: Path, kind: str) -> None:
    findings = check_plugin(write(tmp_path, kind))
    assert broken(findings) == []
    untried = [item.detail for item in findings if not item.tried and not item.rule.startswith("parts")]
    assert untried == ([NO_SERVER, NO_LOGIN] if kind == "target" else [])


def test_a_plugin_that_stops_the_loop_for_ever_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.testing.plugin_checks.process.STALL_S", 1.0)
    findings = check_plugin(write(tmp_path, "target", (SEND, "time.sleep(999)\n")))
    assert "was killed" in broken(findings)[0]
    assert not findings[-1].tried


def test_a_silent_system_is_no_fault_of_the_target(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = ("'lab = \"127.0.0.1:2575", f"'lab = \"127.0.0.1:{silent.getsockname()[1]}")
        findings = check_plugin(write(tmp_path, "target", address, (', "sample": SAMPLE', "")), connect=True)
    assert broken(findings) == []
    assert "MaybeSent: timeout" in [item.detail for item in findings]
    assert "nothing is lost or sent twice" in [item.rule for item in findings if not item.tried]


def test_a_port_in_use_is_not_tried(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as used:
        address = ('{ lab = "127.0.0.1:2575', f'{{ lab = "127.0.0.1:{used.getsockname()[1]}')
        findings = check_plugin(write(tmp_path, "source", address, (', "sample": SAMPLE', "")))
    (runs,) = [item for item in findings if item.rule == "it runs until it is cancelled"]
    assert (runs.tried, "in use" in runs.detail) == (False, True)


def test_a_wrong_word_in_a_declaration_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"E135 .* has idempotent='maybe'\. Hint: write \"yes\" or"):
        check_plugin(write(tmp_path, "target", ('kind="target",', 'kind="target", idempotent="maybe",')))


def test_an_error_in_a_plugin_of_several_files_has_its_file_and_line(tmp_path: Path) -> None:
    (folder := tmp_path / "several").mkdir(mode=0o755)
    write(folder, "codec", ('not body.startswith(b"MSH")', "body[2] != 72"))
    (folder / "__init__.py").write_text("from .lab import esb_codecs\n")
    line = (folder / "lab.py").read_text().splitlines().index("        if body[2] != 72:") + 1
    assert f"(lab.py, line {line})" in broken(check_plugin(folder))[0]


def test_a_missing_library_is_named(tmp_path: Path) -> None:
    (finding,) = check_plugin(
        write(tmp_path, "target", ('kind="target",', 'kind="target", needs={"nolib": "lab>=2"},'))
    )
    assert (finding.tried, "pip install 'lab>=2'" in finding.detail) == (False, True)


def test_functions_are_tried(tmp_path: Path) -> None:
    (tmp_path / "words.py").write_text(
        "import uuid\nfrom esb import hook\n@hook\ndef esb_functions():\n"
        "    return {'shout': lambda text: text.upper(), 'ticket': lambda: uuid.uuid4().hex}\n"
    )
    findings = check_plugin(tmp_path / "words.py")
    assert all(item.tried for item in findings)
    assert [(item.component, item.passed) for item in findings if "same result" in item.rule] == [
        ("function shout", True),
        ("function ticket", False),
    ]
