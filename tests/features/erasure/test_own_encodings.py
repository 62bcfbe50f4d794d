"""An erasure reads all that esb itself has encoded: drafts, variables, sealed files, tests, tokens and hashes."""

import gzip
import json

import msgspec
import pytest
from support.subject_bus import call, create_control_bus, files_with, finish, open_subject_bus, remains, small

from esb.config.sealed_files import seal_for
from esb.config.store_key import find_cipher
from esb.config.stored_tables import StoredTable
from esb.engine.routing.stored_variables import encode_variables
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.drafts.draft import ConfigDraft, save_draft
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch
from esb.features.erasure.store.full_search import search_draft
from esb.features.erasure.store.subject import Subject
from esb.features.tables.draft import DraftRows
from esb.message.delivery_marks import VARIABLES_KEY

pytestmark = pytest.mark.slow

SUBJECT, SAMPLE, PICTURE = "customer=48213", b'{"customer": 48213}', b"\x89PNG" + bytes(range(256))
KEY = {"key": "k" * 40}
RETURNS = """[secrets]
field-key = "file:key"
[route.findings]
from = { memory = "findings" }
do = [{ read = "json" }]
keys = { customer = "{body.customer}" }
to = ["erp"]
[route.notes]
from = { memory = "notes" }
to = ["erp"]
"""


async def erase(bus):
    return {place["name"]: set(place["examples"]) for place in (await call(bus, "erase", subject=SUBJECT))["remains"]}


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def protecting(step):
    return small(steps=f'{{ {step} = ["body.customer"] }}, {{ write = "json" }}') + RETURNS


async def test_drafts_and_tests_with_the_value_or_with_a_binary_sample_are_named(tmp_path):
    samples = {"plain": SAMPLE, "packed": gzip.compress(SAMPLE), "picture": PICTURE, "other": b"148213"}
    async with open_subject_bus(tmp_path, small()) as bus:
        write(tmp_path / "tests/__pycache__/test_it.pyc", PICTURE)
        for name, content in samples.items():
            write(tmp_path / "tests/orders" / name, content)
            draft = ConfigDraft(id=name, author="eve", file="routes.toml", files={"tests/sample": content})
            await save_draft(create_control_bus(bus.bus), draft)
        assert await erase(bus) == {
            "store.draft": {"plain by eve", "packed by eve"},
            "other-drafts": {"picture by eve"},
            "tests": {"tests/orders/plain", "tests/orders/packed"},
            "other-tests": {"tests/orders/picture"},
        }


@pytest.mark.parametrize(("value", "is_found"), [("7", True), ("8", False)])
def test_a_short_value_is_found_in_variables_and_in_the_draft_of_a_table(value, is_found):
    content = ContentSearch(Subject("customer", value))
    cell = msgspec.msgpack.encode({VARIABLES_KEY: encode_variables({"customer": 7, "n": 8})})
    assert (content.may_be_in([cell]) and content.is_in_cell(cell)) is is_found
    rows = DraftRows(["n", "customer"], [], [(8, ["8", "7"])], 9)
    assert search_draft(content, {"kind": "table", "content": msgspec.msgpack.encode(rows)}) == ContentMatch(is_found)


@pytest.mark.parametrize("encrypt", ["", '[bus]\nencrypt = "secret:key"\n[secrets]\nkey = "file:key"\n'])
async def test_the_small_files_of_the_bus_are_opened(tmp_path, encrypt):
    async with open_subject_bus(tmp_path, small() + encrypt, KEY) as bus:
        data, frame = tmp_path / "var", f"dead-frames/{'a' * 64}"
        for sample in (b"other", SAMPLE):
            packed = msgspec.msgpack.encode([1, sample])
            files = {"tokens/crm.json": sample, "leases/in.checkpoint": packed}
            files[frame] = FrameCipher(find_cipher(data)).seal(packed)
            for name, content in files.items():
                write(data / name, seal_for(data / name, content))
            write(data / "changed-tables/a.csv.table", msgspec.msgpack.encode(StoredTable([], sample)))
            assert await erase(bus) == ({"files": {*files, "changed-tables/a.csv.table"}} if sample == SAMPLE else {})
        write(data / frame, seal_for(data / frame, PICTURE)[:-1])
        assert (await erase(bus))["other-files"] == {frame}


async def test_the_encrypted_bodies_of_another_store_are_opened(tmp_path):
    async with open_subject_bus(tmp_path, small() + RETURNS + '[bus]\nencrypt = "secret:field-key"\n', KEY) as bus:
        await bus.send("notes", b" " * 400_000 + SAMPLE)
        await bus.settled()
        [body] = (tmp_path / "var/bodies").iterdir()
        write(tmp_path / "var/retired/1/bodies" / body.name, body.read_bytes())
        assert (await erase(bus))["files"] == {f"retired/1/bodies/{body.name}"}


@pytest.mark.parametrize(("step", "customer"), [("tokenize", "48213"), ("tokenize", 48213), ("hash", 48213)])
async def test_a_token_or_hash_names_the_person_also_after_a_new_key(tmp_path, step, customer):
    async with open_subject_bus(tmp_path, protecting(step), KEY) as bus:
        for number in (customer, 48214):
            await bus.send("orders", json.dumps({"customer": number}))
            await bus.settled()
        own, other = (json.loads(body)["customer"] for body in bus.targets["erp"].bodies)
        await bus.send("findings", json.dumps({"customer": own, "finding": "Qzann7"}))
        await bus.send("findings", json.dumps({"customer": other}))
        note = await bus.send("notes", gzip.compress(f"about {own}".encode("utf-16")))
        await bus.settled()
        (tmp_path / "key").write_text(f"{'n' * 40}\n{KEY['key']}")
        assert (await call(bus, "find", subject=SUBJECT))["counts"]["messages"] == 2
        assert (await call(bus, "hold", subject=SUBJECT, name="case", reason="court"))["holds"][0]["messages"] == 2
        await call(bus, "release", name="case", reason="closed")
        assert await erase(bus) == {"route.notes": {note.id}}
        assert files_with(tmp_path / "var", "Qzann7") == []


async def test_a_key_that_cannot_be_read_is_named(tmp_path):
    async with open_subject_bus(tmp_path, protecting("decrypt"), KEY) as bus:
        (tmp_path / "key").unlink()
        assert "tokens" in [place["name"] for place in (await call(bus, "find", subject=SUBJECT))["not_seen"]]
        assert set(await erase(bus)) == {"tokens"}


async def test_encrypted_fields_are_named_as_not_reached(tmp_path):
    async with open_subject_bus(tmp_path, protecting("encrypt"), KEY) as bus:
        receipt = await call(bus, "erase", subject=SUBJECT)
    assert not remains(receipt) and "encrypted fields" in [place["name"] for place in receipt["not_reached"]]


async def send_finding(bus):
    """Sends a message that has the person only as a token, and a second key."""
    await bus.send("orders", SAMPLE)
    await bus.settled()
    sent = await bus.send("findings", json.dumps({**json.loads(bus.targets["erp"].bodies[0]), "case": "Qzcase7"}))
    await bus.settled()
    return sent.id


async def test_a_hold_without_the_key_of_its_tokens_stops_pruning_and_other_erasures(tmp_path):
    text = protecting("tokenize").replace(RETURNS, RETURNS.replace("keys = {", 'keys = { case = "{body.case}",'))
    async with open_subject_bus(tmp_path, text, KEY) as bus:
        finding = await send_finding(bus)
        await bus.send("findings", '{"customer": "other", "case": "Qzcase7", "text": "Qzfree7"}')
        (tmp_path / "key").unlink()
        placed = await call(bus, "hold", subject=SUBJECT, name="court", reason="lawsuit")
        assert "tokens" in [place["name"] for place in placed["not_seen"]]
        assert (await call(bus, "erase", subject="case=Qzcase7"))["counts"]["waiting"] == 2
        bus.clock.advance(400 * 86400)
        await finish(bus)
        assert "cannot be computed" in bus.bus.maintenance.errors["legal holds"]
        (tmp_path / "key").write_text(KEY["key"])
        await finish(bus)
        exported = {item["id"]: item for item in (await call(bus, "export", subject=SUBJECT))["exported"]}
        assert len(exported) == 2 and "Qzcase7" in json.dumps(exported[finding]["body"])
        assert files_with(tmp_path / "var", "Qzfree7") == []


@pytest.mark.parametrize("sealed", ["", '[bus]\nencrypt = "secret:store"\n'])
@pytest.mark.parametrize(("step", "later"), [("tokenize", ""), ("hash", ""), ("tokenize", "hash"), ("hash", "hash")])
async def test_tokens_of_a_removed_step_or_a_replaced_key_are_named_and_held(tmp_path, step, later, sealed):
    def opened(text, key=KEY["key"]):
        text = text.replace("[secrets]", '[secrets]\nstore = "file:store"') + sealed
        return open_subject_bus(tmp_path, text, {"key": key, "store": "s" * 40})

    async with opened(protecting(step)) as bus:
        await send_finding(bus)
        head = json.loads(bus.targets["erp"].bodies[0])["customer"].rpartition(".")[0]
    async with opened(protecting(later) if later else small() + RETURNS, ("n" if later == step else "k") * 40) as bus:
        for verb, more in {"find": {}, "export": {}, "hold": {"name": "case", "reason": "court"}}.items():
            response = await call(bus, verb, subject=SUBJECT, **more)
            assert "back into" in {item["name"]: item["what"] for item in response["not_seen"]}[f"tokens of {head}"]
        assert response["holds"][0]["messages"] == 2
        await call(bus, "release", name="case", reason="closed")
        assert set(await erase(bus)) == {f"tokens-of.{head}"}
    old = f'[route.old]\noff = "for erasures"\nfrom = {{ memory = "old" }}\nto = ["erp"]\ndo = [{{ read = "json" }}, {{ {step} = ["body.a"] }}]\n'
    async with opened(small() + RETURNS + old, f"{'n' * 40}\n{KEY['key']}") as bus:
        write(tmp_path / "tests/expected.json", b"tok.0123abcd." + b"A" * 30)
        receipt = await call(bus, "erase", subject=SUBJECT)
        assert not remains(receipt) and receipt["counts"]["messages"] == 1


async def test_a_person_who_is_named_by_the_token_of_another_system_is_held_and_erased_alone(tmp_path):
    own, other = (f"tok.0123abcd.{letter * 30}" for letter in "AB")
    async with open_subject_bus(tmp_path, small() + RETURNS, KEY) as bus:
        for token in (own, other):
            await bus.send("findings", json.dumps({"customer": token}))
        await bus.settled()
        held = await call(bus, "hold", subject=f"customer={own}", name="case", reason="court")
        assert (held["holds"][0]["messages"], held["not_seen"]) == (1, [])
        await call(bus, "release", name="case", reason="closed")
        receipt = await call(bus, "erase", subject=f"customer={own}")
        assert not remains(receipt) and receipt["counts"]["messages"] == 1
