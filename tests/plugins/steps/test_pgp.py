"""The OpenPGP steps against GnuPG."""

import random
import shutil
import subprocess
import sys
import tempfile
import tracemalloc
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from esb_plugins.steps.pgp import gnupg as program
from esb_plugins.steps.pgp import verdict
from esb_plugins.steps.pgp.gnupg import Home
from support.command_bus import CommandBus
from support.dry_runs import run_command
from support.file_bus import file_bus
from support.servers.gnupg import PASSPHRASE, GnuPG, gnupg
from support.waiting import block_until, until

from esb import MessageError, Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held
from esb.admin.messages.message_view import show_message
from esb.admin.store import message_queries
from esb.features.alerts.figures import read_certificates
from esb.features.replay.handlers import preview_replay
from esb.message.temporary_files import MAX_PARENT_BYTES, temporary_folder
from esb.testing.harness import Harness, open_harness, write_config
from esb.testing.plugin_checks import check_shipped

pytestmark = pytest.mark.gnupg

ROWS = b"id,name\n1,M\xc3\xbcller\n2,Jo\n"
PAST = "--faked-system-time=20200102T000000"
OURS = 'passphrase = "secret:phrase"'
DECRYPT = f'{{ pgp_decrypt = "secret:ours", {OURS}, signed_by = "secret:theirs" }}'
UNSIGNED = f'{{ pgp_decrypt = "secret:ours", {OURS}, unsigned = true }}'
VERIFY = '{ pgp_verify = "secret:theirs" }'
ENCRYPT = f'{{ pgp_encrypt = "secret:theirs", sign = "secret:ours", {OURS} }}'
SPLIT = '{ read = "csv" }, { split = "rows" }, { write = "json" }'
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
ours = "file:ours.asc"
phrase = "file:phrase"
theirs = "file:theirs.asc"
[target.out]
memory = "out"
do = [{at_target}]
[route.files]
from = {{ memory = "files" }}
do = [{do}]
to = ["out"]
{more}
"""


@pytest.fixture(scope="module")
def peer() -> Iterator[GnuPG]:
    with gnupg() as made:
        made.new_key("other")
        made.new_key("ended", "--faked-system-time=20200101T000000", ends="2021-01-01")
        made.new_key("layered", "--faked-system-time=20200101T000000", kind="ed25519", use="cert", ends="2090-01-01")
        for kind, use in (("ed25519", "sign"), ("cv25519", "encr")):
            made.add_subkey("layered", kind, use, "2021-01-01", PAST)
        made.add_subkey("layered", "ed25519", "sign", "never")
        made.add_subkey("layered", "cv25519", "encr", "20800304T120000")
        made.files = {"ours.asc": made.private("esb"), "phrase": PASSPHRASE, "theirs.asc": made.public("bank")}
        yield made


@asynccontextmanager
async def running(peer: GnuPG, do: str, at_target: str = "", more: str = "", **files: str) -> AsyncIterator[Harness]:
    given = peer.files | {name if name == "phrase" else f"{name}.asc": text for name, text in files.items()}
    config = CONFIG.format(do=do, at_target=at_target, more=more)
    async with open_harness(config, files=given) as bus:
        yield bus


async def outcome(bus: Harness, body: bytes) -> list[bytes] | str:
    """The bodies at the target, or the state and the reason of a message that has none."""
    bus.targets["out"].received.clear()
    accepted = await bus.send("files", body, can_reject=False)
    await bus.settled()
    (row,) = (row for row in await bus.bus.store.query(message_queries.messages, limit=1000) if row.uid == accepted.id)
    return list(bus.targets["out"].bodies) or f"{row.state} {row.reason}"


async def test_what_partners_send_is_decrypted_to_the_same_bytes(peer: GnuPG) -> None:
    armored, binary = peer.wrap(ROWS, "--armor"), bytes(range(256)) * 500 + b"\r\n"
    old_ciphers = {"--allow-old-cipher-algos"} & set(peer.run("--dump-options").stdout.decode().split())
    bodies = {
        "compressed": peer.wrap(ROWS),
        "not compressed": peer.wrap(ROWS, "-z0"),
        "bzip2": peer.wrap(ROWS, "--compress-algo=bzip2"),
        "old cipher": peer.wrap(ROWS, "--cipher-algo=CAST5", *old_ciphers),
        "armored": armored,
        "armored on Windows": armored.replace(b"\n", b"\r\n"),
        "for several receivers": peer.wrap(ROWS, to="other esb"),
        "for a hidden receiver": peer.wrap(ROWS, "--throw-keyids", to="other esb"),
        "also signed by an unknown key": peer.wrap(ROWS, by="other bank"),
        "with a file name": peer.wrap(ROWS, "--set-filename=../rows.csv"),
        "for your eyes only": peer.wrap(ROWS, "--for-your-eyes-only"),
        "in text mode": peer.wrap(ROWS, "--textmode"),
    }
    async with running(peer, DECRYPT) as bus:
        assert {name: await outcome(bus, body) for name, body in bodies.items()} == {name: [ROWS] for name in bodies}
        assert await outcome(bus, peer.wrap(binary)) == [binary]
        assert await outcome(bus, peer.wrap(b"")) == [b""]


@pytest.mark.parametrize("steps", [DECRYPT, f"{DECRYPT}, {SPLIT}"], ids=["whole", "rows"])
async def test_nothing_of_a_body_passes_unless_it_is_whole_encrypted_and_signed_by_the_partner(peer, steps) -> None:
    good, armored = peer.wrap(ROWS, "-z0"), peer.wrap(ROWS, "--armor")
    large = peer.wrap(ROWS + b"3,Al\n" * 50_000, "-z0")
    cases = [
        (peer.wrap(ROWS, by=""), "the body is refused: it is not signed"),
        (peer.wrap(ROWS, by="other"), f"signed by the key {peer.fingerprints['other'][-16:]}, not by secret:theirs"),
        (peer.wrap(ROWS, by="esb"), "not by secret:theirs"),
        (peer.wrap(ROWS, to="other"), "the body cannot be read as OpenPGP: it is encrypted for the key"),
        (peer.wrap(ROWS, to=""), "it is not encrypted for a key"),
        (peer.wrap(ROWS, "--symmetric", "--s2k-count=65536", to=""), "it is not encrypted for a key"),
        (peer.wrap(ROWS, "--rfc2440", "--cipher-algo=CAST5"), "no integrity protection"),
        (ROWS, "it is not an OpenPGP message"),
        (b"", "cannot be read as OpenPGP"),
        (large[:-30], "cannot be read as OpenPGP"),
        (large[:100_000] + bytes([large[100_000] ^ 1]) + large[100_001:], "the body "),
        (good + good, "several OpenPGP messages"),
        (armored + armored, "several OpenPGP messages"),
        (good + peer.run("--store", given=ROWS).stdout, "cannot be read as OpenPGP"),
    ]
    async with running(peer, steps) as bus:
        found = [(await outcome(bus, body), reason) for body, reason in cases]
    wrong = [(text, reason) for text, reason in found if "quarantined" not in text or reason not in text]
    assert not wrong, "\n".join(map(str, wrong))


async def test_a_signature_counts_by_any_valid_subkey_but_not_by_a_key_that_has_ended_or_is_revoked(peer) -> None:
    peer.new_key("revoked")
    revoked = peer.wrap(ROWS, by="revoked")
    peer.revoke("revoked")
    async with running(peer, DECRYPT, theirs=peer.public("ended", "layered", "revoked")) as bus:
        assert await outcome(bus, peer.wrap(ROWS, by="layered")) == [ROWS]
        assert "which has ended" in await outcome(bus, peer.wrap(ROWS, PAST, by="ended"))
        assert "which is revoked" in await outcome(bus, revoked)


async def test_a_body_that_is_only_signed_is_verified_and_only_its_signed_text_passes(peer: GnuPG) -> None:
    clear = peer.run("--local-user", peer.fingerprints["bank"], "--clearsign", given=ROWS).stdout
    async with running(peer, VERIFY) as bus:
        assert await outcome(bus, peer.wrap(ROWS, to="")) == [ROWS]
        segments = peer.run("--local-user", peer.fingerprints["bank"], "--clearsign", given=b"A\rB\n").stdout
        assert await outcome(bus, segments) == [b"A\rB\n"]
        assert "is outside" in await outcome(bus, b"0,before\n" + clear + b"3,after\n")
        assert "does not fit the content" in await outcome(bus, clear.replace(b"2,Jo", b"2,Al"))
        assert "it is not signed" in await outcome(bus, peer.run("--store", given=ROWS).stdout)
        assert "Use the step pgp_decrypt" in await outcome(bus, peer.wrap(ROWS))


async def test_a_file_that_was_signed_first_and_encrypted_afterwards_is_split_behind_both_steps(peer: GnuPG) -> None:
    async with running(peer, f"{UNSIGNED}, {VERIFY}, {SPLIT}") as bus:
        assert bus.bus.planners.current("files").route.streaming
        rows = await outcome(bus, peer.wrap(peer.wrap(ROWS, to=""), by="other"))
        assert sorted(rows) == ['{"id":"1","name":"Müller"}'.encode(), b'{"id":"2","name":"Jo"}']


async def test_any_of_our_keys_decrypts_also_one_of_rsa(peer: GnuPG) -> None:
    peer.new_key("rsa", kind="rsa2048", use="sign,encr")
    async with running(peer, DECRYPT, ours=peer.files["ours.asc"] + peer.private("rsa")) as bus:
        assert [await outcome(bus, peer.wrap(ROWS, to=name)) for name in ("rsa", "esb")] == [[ROWS]] * 2


async def test_the_keys_of_a_route_see_the_content(peer) -> None:
    async with running(
        peer, f'{DECRYPT}, {{ read = "json" }}, {{ write = "json" }}', more='keys = { id = "{body.id}" }'
    ) as bus:
        assert await outcome(bus, peer.wrap(b'{"id":7}')) == [b'{"id":7}']
        assert len(await bus.bus.store.query(message_queries.messages, key="7")) == 1


async def test_rejected_rows_are_not_written_unencrypted_beside_their_file(peer: GnuPG, tmp_path: Path) -> None:
    text = CONFIG.format(do=f"{DECRYPT}, {SPLIT}", at_target="", more="")
    text = text.replace('memory = "files"', 'file = "drop", settled = "0s", every = "20ms"')
    write_config(tmp_path, text, peer.files | {"drop/rows.csv.pgp": peer.wrap(b"id\n1\nprivate,cell\n")})
    async with file_bus(tmp_path, text):
        await until((tmp_path / "drop/done/rows.csv.pgp").exists)
    (note,) = (file.read_text() for file in (tmp_path / "drop/bad").iterdir())
    assert ("esb held export" in note, "private" in note) == (True, False), note


async def test_a_split_reads_a_large_content_in_bounded_memory(peer: GnuPG) -> None:
    body = peer.wrap(b"id,text\n" + (b"1," + b"x" * 60_000 + b"\n") * 600, "-z1")
    async with running(
        peer,
        f'{DECRYPT}, {{ read = "csv" }}, {{ split = "rows" }}, {{ map = "id" }}, {{ write = "json" }}',
        more='[map.id]\nid = "body.id"',
    ) as bus:
        tracemalloc.start()
        try:
            await bus.send("files", body)
            await bus.settled()
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert (len(bus.targets["out"].bodies), peak < 24_000_000) == (600, True), peak


async def test_a_content_over_max_size_is_refused(peer: GnuPG) -> None:
    async with running(peer, DECRYPT.replace(" }", ', max_size = "100kB" }')) as bus:
        assert await outcome(bus, peer.wrap(bytes(100_000))) == [bytes(100_000)]
        for size in (100_001, 3_000_000):
            assert "larger than 100kB. Raise max_size" in await outcome(bus, peer.wrap(bytes(size)))
    async with running(peer, VERIFY.replace(" }", ', max_size = "1kB" }')) as bus:
        assert "larger than 1kB" in await outcome(bus, peer.wrap(bytes(1001), to=""))


@pytest.mark.parametrize(
    ("step", "start", "signers"),
    [
        (ENCRYPT, b"\x84", ["esb"]),
        ('{ pgp_encrypt = "secret:theirs", armor = true }', b"-----BEGIN PGP MESSAGE", []),
        (f'{{ pgp_sign = "secret:ours", {OURS} }}', b"\xa3", ["esb"]),
        (f'{{ pgp_sign = "secret:ours", {OURS}, armor = true }}', b"-----BEGIN PGP MESSAGE", ["esb"]),
    ],
    ids=["both", "armored", "signed", "signed and armored"],
)
async def test_the_partner_reads_what_a_target_gets_and_a_retry_sends_the_same_bytes(
    peer, step, start, signers
) -> None:
    async with running(peer, "", step) as bus:
        bus.targets["out"].answer("503", "ok")
        await bus.send("files", ROWS + b"\r\n\x00\xff")
        await bus.run_until_done(600)
        first, second = (item.body for item in bus.targets["out"].received)
    assert (first, first.startswith(start)) == (second, True)
    assert peer.unwrap(first) == (ROWS + b"\r\n\x00\xff", signers)


async def test_a_body_is_encrypted_for_every_key_of_the_secret_by_its_valid_subkey(peer: GnuPG) -> None:
    async with running(peer, ENCRYPT, theirs=peer.public("layered", "other")) as bus:
        (body,) = await outcome(bus, ROWS)
    assert peer.run("--status-fd=2", "--decrypt", given=body).stderr.count(b"ENC_TO") == 2


@pytest.mark.parametrize("step", [DECRYPT, ENCRYPT], ids=["decrypt", "encrypt"])
async def test_a_fault_of_the_keys_parks_the_message_and_a_changed_secret_counts_at_once(peer, step) -> None:
    faults = [
        ("phrase", "not the words", "the passphrase of secret:ours is wrong or missing"),
        ("ours.asc", peer.public("esb"), "secret:ours is not a private key"),
        ("theirs.asc", "<html>Not found</html>", "secret:theirs is not a public key"),
        ("theirs.asc", "", "is empty"),
        *[("theirs.asc", peer.public("ended"), "the key in secret:theirs has ended")] * (step == ENCRYPT),
    ]
    body = peer.wrap(ROWS)
    async with running(peer, step, more='bad = "note"') as bus:
        for name, text, reason in faults:
            (file := bus.bus.config.folder / name).write_text(text)
            found = await outcome(bus, body)
            assert found.startswith("unmatched") and "M862" in found and reason in found, found
            file.write_text(peer.files[name])
        (bus.bus.config.folder / "theirs.asc").write_text(peer.files["theirs.asc"].replace("\n", "\\n"))
        assert isinstance(await outcome(bus, body), list)


async def test_the_end_of_a_key_is_that_of_the_subkey_in_use_and_a_replaced_key_has_none(peer: GnuPG) -> None:
    async def ends(step: str, *names: str) -> dict[str, str]:
        async with running(peer, "", step, theirs=peer.public(*names)) as bus:
            found = await read_certificates(create_control_bus(bus.bus))
        return {item["file"]: f"{datetime.fromisoformat(item['ends']).astimezone(UTC):%Y}" for item in found}

    assert await ends(ENCRYPT, "layered", "bank") == {"secret:theirs": "2080"}
    assert (await ends(VERIFY, "ended", "layered"))["secret:theirs"] in ("2089", "2090")
    assert await ends(VERIFY, "ended", "bank") == {}


def processes_of(folder: str) -> list[str]:
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found.append(file.read_text(errors="replace"))
    return [line for line in found if folder in line]


async def test_gpg_has_a_home_of_its_own_that_ends_with_the_bus_also_below_a_long_path(
    peer, tmp_path, monkeypatch
) -> None:
    homes, make = [], tempfile.mkdtemp
    (long := tmp_path / ("x" * 110)).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(long))
    assert temporary_folder() != temporary_folder(for_socket=True)
    monkeypatch.setattr(tempfile, "mkdtemp", lambda *given, **more: homes.append(make(*given, **more)) or homes[-1])
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("GNUPGHOME", str(peer.home))
    async with running(peer, DECRYPT) as bus:
        assert "not by secret:theirs" in await outcome(bus, peer.wrap(ROWS, by="other"))
        shutil.rmtree(homes[-1])  # as a cleaner of temporary files does
        assert await outcome(bus, peer.wrap(ROWS)) == [ROWS]
        assert any("gpg-agent" in line for line in processes_of(homes[-1]))
    block_until(lambda: not any(Path(home).exists() or processes_of(home) for home in homes))
    assert not (tmp_path / "user").exists()


def test_the_agent_starts_below_the_longest_tmpdir_that_keeps_the_keys(peer: GnuPG, monkeypatch) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp", prefix="x" * (MAX_PARENT_BYTES - len("/tmp/12345678"))) as longest:
        monkeypatch.setattr(tempfile, "tempdir", longest)
        home = Home()
        assert home.run_on_text(["--import"], peer.files["ours.asc"])[0].code == 0
        assert list(Path(longest).rglob("*.key"))
        home.close()


def test_no_key_and_no_agent_is_left_when_the_process_is_killed(peer: GnuPG) -> None:
    code = "import os, sys; from esb_plugins.steps.pgp.gnupg import Home; home = Home()\n"
    code += "print(home.folder, home.run_on_text(['--import'], sys.stdin.read())[0].code, flush=True); os.kill(os.getpid(), 9)"
    done = subprocess.run(
        [sys.executable, "-c", code], input=peer.files["ours.asc"], capture_output=True, text=True, check=False
    )
    home, imported = done.stdout.split()
    assert (imported, done.returncode) == ("0", -9)
    block_until(lambda: not (Path(home).exists() or processes_of(home)))


def test_a_test_of_the_configuration_sees_the_content_and_needs_no_key(tmp_path: Path) -> None:
    test = """[[test]]\nname = "a"\nroute = "files"\ngiven = { text = '{"id": 7}' }\nexpect = { bodies = { out = { id = 7 } } }"""
    file = write_config(tmp_path, CONFIG.format(do="", at_target=ENCRYPT, more=test), {})
    code, output = run_command("test", "-f", str(file))
    assert (code, "1 passed" in output) == (0, True), output


def test_a_plan_compares_the_content_and_a_replay_sends_it_encrypted(peer: GnuPG, tmp_path: Path) -> None:
    text = CONFIG.format(do='{ read = "json" }, { write = "json" }', at_target=ENCRYPT, more="")
    text = text.replace('memory = "out"', 'file = "out"').replace('memory = "files"', 'http = "POST /files"')
    text = text.replace("[defaults]", '[bus]\nhttp = "127.0.0.1:0"\n[defaults]')
    write_config(tmp_path, text, peer.files)
    bus = CommandBus(tmp_path, text)

    def planned(old: str, new: str) -> list[tuple[str, list[str]]]:
        (tmp_path / "routes.toml").write_text(text.replace(old, new))
        return [(group["kind"], group["details"]) for group in bus.json("plan")["impact"]["groups"]]

    with bus.running():
        bus.accepted("files", '{"id":7}')
        block_until(lambda: list((tmp_path / "out").glob("[!.]*")) and not bus.json("status")["targets"][0]["waiting"])
        assert planned("{ write", "{ keep = 'true', reason = 'none' }, { write") == []
        assert planned("{ write", "{ set = { 'body.id' = '8' } }, { write") == [("body", ["id: 8, was 7"])]
        assert planned(ENCRYPT, "") == [("otherwise", [])]
        (tmp_path / "routes.toml").write_text(text)
        (first,) = (tmp_path / "out").glob("[!.]*")
        first.unlink()
        assert bus.call("messages", "replay", "--route", "files", "--target", "out", "--through", "now").exit_code == 0
        block_until(lambda: list((tmp_path / "out").glob("[!.]*")))
    assert [peer.unwrap(file.read_bytes()) for file in (tmp_path / "out").glob("[!.]*")] == [(b'{"id":7}', ["esb"])]


@pytest.mark.parametrize(
    ("step", "sentence"),
    [
        ('{ pgp_decrypt = "secret:ours" }', "signed_by is missing"),
        (DECRYPT.replace(" }", ", unsigned = true }"), "remove one"),
        (f'{{ pgp_encrypt = "secret:theirs", {OURS} }}', "passphrase is for the key in sign"),
        ('{ pgp_encrypt = "bank.asc" }', "a secret is given by reference"),
        (ENCRYPT, "W860"),
    ],
)
def test_the_check_names_wrong_options_and_a_missing_gpg(tmp_path: Path, monkeypatch, step: str, sentence: str) -> None:
    monkeypatch.setattr(program, "is_installed", lambda: False)
    file = write_config(tmp_path, CONFIG.format(do=step, at_target="", more=""), {})
    assert sentence in run_command("check", "-f", str(file))[1]


@pytest.mark.parametrize("verb", ["decrypt", "encrypt", "sign", "verify"])
def test_each_step_passes_the_plugin_check(verb: str) -> None:
    findings = check_shipped("step", f"pgp_{verb}")
    assert findings and [f"{item.rule}: {item.detail}" for item in findings if not item.passed] == []


HIDING = '[bus]\nhide = ["name"]\n[map.renamed]\nwho = "body.name"\n'
RENAME = '{ read = "yaml" }, { map = "renamed" }, { write = "json" }'


@pytest.mark.parametrize("form", [(), ("--armor",)])
@pytest.mark.parametrize("is_at_target", [False, True])
async def test_a_hidden_value_of_an_encrypted_body_stays_hidden_under_another_name(
    peer: GnuPG, form: tuple[str, ...], is_at_target: bool, caplog: pytest.LogCaptureFixture
) -> None:
    steps = f"{DECRYPT}, {RENAME}"
    async with running(peer, *(("", steps) if is_at_target else (steps, "")), more=HIDING) as bus:
        bus.targets["out"].answer(*[Rejected("no Wrenfield here", evidence=b"Wrenfield is unknown")] * 5)
        accepted = await bus.send("files", peer.wrap(b"name: Wrenfield\n", *form))
        await bus.advance(3600)
        control = create_control_bus(bus.bus)
        shown = [
            await show_message(control, {"id": accepted.id, "body": "1"}),
            await list_held(control, {"kind": "dead"}),
            await preview_replay(control, {"kind": "dead"}),
        ]
    assert "no hidden:" in str(shown[1])
    assert "Wrenfield" not in f"{shown} {caplog.text}"


def test_the_status_line_with_which_newer_gpg_repeats_its_exit_code_is_no_damage() -> None:
    content, end = ["PLAINTEXT", "62", "0"], ["FAILURE", "gpg-exit", "33554433"]
    verdict.check_whole(program.Report(2, [content, ["ERRSIG", "A", "22", "8", "00", "0", "9"], end], []))
    with pytest.raises(MessageError, match="damaged"):
        verdict.check_whole(program.Report(2, [content, end], []))


@pytest.mark.parametrize(("step", "to"), [(DECRYPT, "esb"), (VERIFY, "")], ids=["decrypt", "verify"])
async def test_a_body_in_text_mode_is_refused_when_gpg_would_join_its_lines(peer: GnuPG, step: str, to: str) -> None:
    lines = random.Random(1).randbytes(150_000).hex("\n", 3).encode() + b"\n"
    async with running(peer, step) as bus:
        for form in ("-z0", "--armor", "--compress-algo=zip", "--compress-algo=bzip2"):
            assert await outcome(bus, peer.wrap(lines, "--textmode", form, to=to)) == [lines]
            assert "binary mode" in await outcome(bus, peer.wrap(lines + b"MSH|1\rPID|2\n", "--textmode", form, to=to))


@pytest.mark.parametrize("steps", [VERIFY, f"{UNSIGNED}, {VERIFY}, {SPLIT}"], ids=["verify", "decrypt first"])
async def test_a_signed_body_is_refused_when_gpg_would_leave_out_a_part(peer: GnuPG, steps: str) -> None:
    binary, armored = peer.wrap(ROWS, to=""), peer.wrap(ROWS, "--armor", to="")
    bzip2 = peer.wrap(ROWS, "--compress-algo=bzip2", to="")
    clear, blanks = (peer.run("-u", "bank@", "--clear-sign", given=text).stdout for text in (ROWS, ROWS + b"3,\t\r\n"))
    cases = [
        (binary + binary, "several OpenPGP messages"),
        (bzip2 + b"\n" + armored, "several OpenPGP messages"),
        (armored + armored, "several OpenPGP messages"),
        (armored.rstrip() + armored, "several OpenPGP messages"),
        (peer.run("--enarmor", given=binary * 2).stdout.replace(b"ARMORED FILE", b"MESSAGE"), "several OpenPGP"),
        (binary + b"3,Al\n", "bytes behind the end"),
        (armored + binary, "binary data outside"),
        (clear + clear, "cannot be read as OpenPGP"),
        (b"0,Eve\n" + clear, "line 1 is outside"),
        (clear + b"3,Al", "is outside"),
        (blanks, "line 7 ends with white space"),
    ]
    sent = (lambda body: body) if steps == VERIFY else (lambda body: peer.wrap(body, by=""))
    async with running(peer, steps) as bus:
        found = [(await outcome(bus, sent(body)), reason) for body, reason in cases[:: 1 if steps == VERIFY else 5]]
        for body in (binary + b"\r\n\0\x1a", bzip2, b"\n" + clear + b"\r\n") if steps == VERIFY else ():
            assert await outcome(bus, body) == [ROWS]
    assert [(text, reason) for text, reason in found if "quarantined" not in text or reason not in text] == []


async def test_bytes_around_an_encrypted_body_are_refused_unless_the_step_drops_unsigned_text(peer: GnuPG) -> None:
    binary, armored = peer.wrap(ROWS), peer.wrap(ROWS, "--armor")
    async with running(peer, DECRYPT) as bus:
        inner = peer.wrap(peer.wrap(ROWS, to="") * 2, "--no-literal", "-z0", by="")
        for body in (inner, binary + b"3,Al\n", binary + armored, armored + binary, armored + b"Regards\n"):
            assert "cannot be read as OpenPGP" in await outcome(bus, body)
    dropping = DECRYPT.replace(" }", ", drop_unsigned = true }")
    async with running(peer, dropping) as bus:
        assert await outcome(bus, armored + b"Regards\n") == [ROWS]


async def test_text_behind_a_signed_body_is_refused_unless_the_step_drops_it(peer: GnuPG) -> None:
    body = peer.wrap(ROWS, "--armor", to="") + b"Regards\n"
    for drops in ("false", "true"):
        async with running(peer, VERIFY.replace(" }", f", drop_unsigned = {drops} }}")) as bus:
            assert (await outcome(bus, body) == [ROWS]) == (drops == "true")


async def test_gpg_verifies_a_detached_signature_and_a_clear_text(peer: GnuPG, tmp_path: Path) -> None:
    sign = f'{{ pgp_sign = "secret:ours", {OURS}, FORM = true }}'
    async with running(peer, sign.replace("FORM", "detached")) as bus:
        (tmp_path / "sig").write_bytes(*await outcome(bus, ROWS))
    assert b"GOODSIG" in peer.run("--status-fd=1", "--verify", str(tmp_path / "sig"), "-", given=ROWS).stdout
    async with running(peer, sign.replace("FORM", "clear")) as bus:
        text = b"- a\r\n" + b"x" * 19_988 + b"\r\n"
        [clear] = await outcome(bus, text)
        for body in (b"a \nb\n", b"x" * 19_991, "a".encode("utf-16")):
            assert "cannot be signed in the clear: line 1" in await outcome(bus, body)
    assert clear.startswith(b"-----BEGIN PGP SIGNED") and peer.unwrap(clear) == (text, ["esb"])


async def test_a_body_passes_only_with_its_own_detached_signature_by_the_partner(peer: GnuPG) -> None:
    def detached(content: bytes, *options: str, by: str = "bank") -> bytes:
        return peer.run("-u", f"{by}@", "--detach-sign", *options, given=content).stdout

    cases = [
        (detached(ROWS), "done"),
        (detached(ROWS, "--armor"), "done"),
        (detached(ROWS + b"3,Al\n"), "does not fit the content"),
        (detached(ROWS, by="other"), "not by secret:theirs"),
        (peer.wrap(b"other content", to=""), "no detached OpenPGP signature"),
        (peer.run("-u", "bank@", "--clear-sign", given=b"other\n").stdout, "no detached OpenPGP signature"),
        (detached(ROWS)[:-9], "quarantined"),
        (b"", "signature is missing"),
    ]
    async with running(peer, """{ pgp_verify = "secret:theirs", signature = 'header["x-sig"]' }""") as bus:
        for signature, result in cases:
            accepted = await bus.send("files", ROWS, headers={"x-sig": b64encode(signature).decode()}, can_reject=False)
            await bus.settled()
            rows = await bus.bus.store.query(message_queries.messages, limit=1000)
            assert result in next(f"{row.state} {row.reason}" for row in rows if row.uid == accepted.id)
        assert list(bus.targets["out"].bodies) == [ROWS, ROWS]


async def test_a_file_is_verified_by_the_signature_beside_it(peer: GnuPG, tmp_path: Path) -> None:
    (tmp_path / "a.sig").write_bytes(peer.run("-u", "bank@", "--detach-sign", given=ROWS).stdout)
    steps = """{ enrich = "beside", with = "a", into = "local.signature" },
        { pgp_verify = "secret:theirs", signature = "local.signature" }"""
    more = f'[target.beside]\nread_file = "{tmp_path}"\nname = "{{body}}.sig"\nbase64 = true'
    config = CONFIG.format(do=steps, at_target="", more=more)
    async with open_harness(config, files=peer.files, real=["beside"]) as bus:
        assert await outcome(bus, ROWS) == [ROWS]
        assert "does not fit the content" in await outcome(bus, ROWS + b"3,Al\n")
