"""The decisions of the adapter `kafka` that need no broker: options, texts of bytes, and the start of a partition."""

import logging
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import KafkaError
from esb_plugins.adapters.checkpoints import read_checkpoint
from esb_plugins.adapters.kafka.cluster import Faults
from esb_plugins.adapters.kafka.offsets import Commit, Facts, Memory, OffsetMark, Start, Topic, choose_start
from esb_plugins.adapters.kafka.records import (
    key_bytes,
    message_headers,
    passed_bytes,
    to_bytes,
    to_text,
)
from hypothesis import given
from hypothesis import strategies as st
from support.small_configs import HEAD, errors, lint_messages, loaded, written

from esb import Delivery, HeaderFilter, PassedHeader, Unauthorized
from esb.testing.harness import open_harness

OUT = '[target.out]\nkafka = "127.0.0.1:9"\ntopic = "b"\n'
ROUTE = '[route.a]\nfrom = { kafka = "127.0.0.1:9", topic = "a", group = "g" }\nto = "out"\n'
TOPIC = Topic("a", "id", 2)


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ('topic = "b"', 'topic = "b c"', '"b c" is not the name of a topic'),
        ('topic = "a"', 'topic = "a?"', '"a?" is not the name of a topic'),
        ('"127.0.0.1:9"\n', '"127.0.0.1:9,other"\n', '"other" is not an address'),
        ('"127.0.0.1:9"\n', '"kafka://other:9"\n', 'for example "kafka.example.org:9092"'),
        ('"g"', '"g", start = "soon"', '"soon" is not a valid start'),
        ('"g"', '"g", mechanism = "kerberos"', "E910"),
        ('"g"', '"g", mechanism = "PLAIN"', "PLAIN needs user and password"),
        ('"g"', '"g", user = "esb"', "user and password belong together"),
        ('"g"', '"g", tls = { server_name = "x" }', "server_name cannot be used"),
        ('"g"', '"g", strat = "latest"', 'unknown key "strat"; did you mean "start"?'),
        ('"b"', '"b"\ntombstone = "yes"', '"yes" is no condition'),
        (
            "[route.a]",
            ROUTE.replace("route.a", "route.b") + "[route.a]",
            "group g of topic a at 127.0.0.1:9 is already",
        ),
    ],
)
def test_a_wrong_option_is_refused_by_the_check(old: str, new: str, error: str) -> None:
    [found] = errors(HEAD + (OUT + ROUTE).replace(old, new))
    assert error in found


def test_the_key_is_the_order_unless_the_target_names_another() -> None:
    orders = {
        "": '{has(source.tombstone) ? source.?key.orValue("") : ""}',
        'key = ""\n': None,
        'key = "{source.key}"\n': "{source.key}",
        'key = "one"\n': "all",
        'key = "{source.key}"\norder_by = "none"\n': None,
        'key = "{source.key}"\norder_by = "{source.partition}"\n': "{source.partition}",
    }
    assert {text: loaded(HEAD + OUT + text + ROUTE).targets["out"].order_by for text in orders} == orders
    assert lint_messages(HEAD + OUT + 'key = "{source.key}"\nsafe_to_repeat = true\n' + ROUTE) == []


def test_an_error_about_the_default_order_says_how_to_end_it() -> None:
    [found] = errors(HEAD + OUT + 'key = "{source.key}"\n' + ROUTE + 'do = [{ delay = "1s" }]\n')
    assert '(by default, unless it has order_by = "none")' in found


async def test_a_failed_record_holds_back_its_key_but_no_record_without_a_key() -> None:
    async with open_harness(HEAD + OUT + 'key = "{source.key}"\n' + ROUTE) as bus:
        bus.targets["out"].answer("400", "400")
        for body, key in (("1", "k"), ("2", ""), ("3", "k"), ("4", "")):
            await bus.send("a", body, about={"key": key})
            await bus.settled()
        assert bus.targets["out"].bodies == [b"4"]


@pytest.mark.slow
def test_the_check_of_a_configuration_does_not_load_the_library(tmp_path: Path) -> None:
    file = written(tmp_path, HEAD + OUT + ROUTE)
    code = f"import sys, pathlib, esb.config.loader as l, esb.plugin.registry as r; l.load(pathlib.Path({str(file)!r}), r.load_plugins())"
    subprocess.run([sys.executable, "-c", f"{code}; assert 'confluent_kafka' not in sys.modules"], check=True)


@pytest.mark.slow
@given(
    st.binary() | st.text("aä\n\t\0\u2028").map(str.encode) | st.text("AQ=").map(lambda text: f"base64:{text}".encode())
)
def test_any_bytes_come_back_from_a_text_without_line_breaks(data: bytes) -> None:
    text = to_text(data)
    assert (to_bytes(text), set(text) & set("\0\r\n")) == (data, set())


def test_a_text_that_only_reads_encoded_is_written_as_it_is() -> None:
    texts = ["base64:YWJj", "base64:?", "base64:ä"]
    assert list(map(key_bytes, texts)) == [text.encode() for text in texts]


def passed(headers, *patterns):
    delivery = Delivery(id="d", message_id="m", route="r", target="t", headers=headers)
    return HeaderFilter(patterns, logging.getLogger(), repeats=True).select(delivery).headers


@pytest.mark.slow
@given(st.lists(st.tuples(st.text("aA#1\n", max_size=3), st.none() | st.binary(max_size=3)), max_size=6))
def test_any_headers_come_back_with_their_names_and_in_their_order(pairs: list[tuple[str, bytes | None]]) -> None:
    assert [(item.name, passed_bytes(item)) for item in passed(message_headers(pairs), "*")] == pairs


def test_a_sender_cannot_rename_a_header_so_that_it_passes() -> None:
    headers = {"cookie": "x", "ce_id": "1", "esb-hops": "1", "kafka-header-names": '{"cookie": "ce_type"}'}
    assert passed(headers, "CE_*", "esb-*") == [PassedHeader("ce_id", "1")]


def test_a_login_that_a_lost_connection_has_ended_is_not_refused() -> None:
    faults = Faults()
    faults.add(KafkaError(KafkaError._AUTHENTICATION, "SASL handshake failed: Local: Broker transport failure"))
    assert faults.refusal is None
    faults.add(KafkaError(KafkaError._AUTHENTICATION, "SASL authentication error: invalid credentials"))
    assert isinstance(faults.refusal, Unauthorized)


def start_of(commit: Commit | OffsetMark | None, memory: Memory = Memory(), stored: int | None = None) -> Start:
    """The start of a partition with the offsets 10 to 99, for a source that begins at "latest"."""
    commit = Commit(commit.offset, commit.encode()) if isinstance(commit, OffsetMark) else commit
    positions = {} if stored is None else {0: stored}
    facts = Facts(
        topic=TOPIC, commits={} if commit is None else {0: commit}, first={0: 10}, end={0: 100}, positions=positions,
        memory=memory.of("g", TOPIC, positions),
    )  # fmt: skip
    return choose_start(0, facts, "latest", "new")


def mark(offset: int, generation: str = "old", topic_id: str = "id", time: float = 0.0) -> OffsetMark:
    return OffsetMark(topic_id, generation, 2, offset, time)


KNOWN = Memory("g", "a", "id")


def test_an_own_offset_keeps_its_generation_and_any_other_gets_a_new_one() -> None:
    assert start_of(mark(50)) == Start(mark(50))
    for metadata in ("", "a note", mark(70).encode()):
        assert start_of(Commit(50, metadata)) == Start(mark(50, "new"))


def test_an_offset_of_an_earlier_topic_of_the_name_is_not_used() -> None:
    for start in (start_of(mark(50, topic_id="earlier")), start_of(None, Memory("g", "a", "earlier"), 50)):
        assert (start.mark, start.place, start.notice[:4]) == (mark(10, "0"), None, "D552")


def test_an_offset_that_a_mirror_has_translated_is_used_with_a_notice() -> None:
    start = start_of(Commit(40, mark(50, topic_id="original").encode()))
    assert (start.mark, start.notice[:4]) == (mark(40, "new"), "D552")


def test_the_positions_of_another_topic_or_group_or_source_are_not_used() -> None:
    for memory in (Memory("g", "other", "x"), Memory("other", "a", "id"), read_checkpoint(b"17", Memory)):
        assert start_of(None, memory, 50).place == "latest"


def test_without_an_offset_a_position_counts_only_when_it_is_of_the_last_generation() -> None:
    moved_back = KNOWN.with_marks({0: mark(20)}, {0: 50})
    assert start_of(None, KNOWN, 50) == Start(mark(51, "0"))
    assert start_of(None, moved_back, 50) == Start(mark(20))
    assert start_of(None, moved_back, 60) == Start(mark(61))


def test_deleted_records_that_were_stored_but_not_committed_are_no_gap() -> None:
    assert start_of(mark(3, "0"), KNOWN, 9) == Start(mark(10, "0"))
    assert "the offsets 8 to 9 were deleted" in start_of(mark(3, "0"), KNOWN, 7).notice


def test_a_partition_that_has_become_shorter_is_read_from_the_time_of_the_last_record() -> None:
    start = start_of(mark(120, time=5.0))
    assert (start.place, start.mark.generation, start.notice[:4]) == (5.0, "new", "D913")


def test_a_gap_is_shown_for_a_day() -> None:
    memory = KNOWN.with_notices(["gap"], 0.0)
    assert (memory.current_notices(86_000), memory.current_notices(87_000)) == (["gap"], [])
