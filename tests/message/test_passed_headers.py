"""`HeaderFilter` chooses the headers for `pass_headers`, with their first names and types."""

import logging

import pytest

from esb import Delivery, HeaderFilter, HeaderType, PassedHeader, with_header_names
from esb.message.passed_headers import header_forms

LOG = logging.getLogger("esb.test")


def delivery_of(headers, types, **changed) -> Delivery:
    stored = {name.lower(): text for name, text in headers.items()} | header_forms(headers, types)
    return Delivery(id="d", message_id="m", route="r", target="t", headers=stored | changed)


def test_headers_pass_by_pattern_with_their_capitals_and_types() -> None:
    headers = {"X-Tenant": "north", "x-try": "3", "other": "1", "esb-hops": "2", "X-Own": "theirs"}
    delivery = delivery_of(headers, {"x-try": HeaderType("number", "amqp:I")})
    passed = HeaderFilter(["x-*", "ESB-*"], LOG).select(delivery, ["x-OWN"])
    assert passed.headers == [PassedHeader("X-Tenant", "north"), PassedHeader("x-try", "3", "number", "amqp:I")]
    assert (passed.remark, bool(HeaderFilter([], LOG))) == ({}, False)


def test_a_value_that_no_longer_fits_its_type_is_a_text() -> None:
    delivery = delivery_of({"n": "3"}, {"n": HeaderType("number")}, n="three")
    assert HeaderFilter(["*"], LOG).select(delivery).headers == [PassedHeader("n", "three")]


def test_each_header_that_is_left_out_is_named_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    delivery = delivery_of({"a b": "1", "c": "2", "d": "3"}, {"Deep": HeaderType("lost")})
    passing = HeaderFilter(["*"], LOG, refusal=lambda header: "a blank" if " " in header.name else "")
    for _ in range(2):
        passed = passing.select(delivery, room=1)
    names = "a b (a blank), d (the target takes no more headers), Deep (its source could not read it)"
    assert (passed.texts, passed.remark) == ({"c": "2"}, {"(left out)": names})
    assert [record.args[1] for record in caplog.records] == ["a b", "d", "Deep"]


def test_a_name_from_a_step_keeps_its_capitals_and_the_type() -> None:
    headers = with_header_names(delivery_of({"n": "3"}, {"n": HeaderType("number")}).headers, ["N"])
    delivery = Delivery(id="d", message_id="m", route="r", target="t", headers=headers)
    assert HeaderFilter(["*"], LOG).select(delivery).headers == [PassedHeader("N", "3", "number")]


@pytest.mark.parametrize("forms", ['{"cookie": ["c", "text", ""]}', "[", '{"cookie": 1}'])
def test_a_sender_cannot_rename_a_header_so_that_it_passes(forms: str) -> None:
    assert HeaderFilter(["c"], LOG).select(delivery_of({"cookie": "x", "esb-header-forms": forms}, {})).headers == []


def test_the_log_names_the_target_and_leaves_the_first_message_id_to_the_trace(caplog) -> None:
    headers = header_forms({}, {}, {"source-message-id": "1", "source-app-id": "shop"})
    delivery = Delivery(id="d", message_id="m", route="r", target="erp", headers=headers)
    assert len(HeaderFilter(["*"], logging.getLogger()).select(delivery).left_out) == 2
    assert caplog.messages == ['target erp: D550 the header "source-app-id" is left out: it passes only by its name']
