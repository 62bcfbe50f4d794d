"""The evidence of a partner comes from its good documents, and is bounded."""

import pytest

from esb.message.trees.expected_documents import MAX_NAMES, is_web_page
from esb.plugin import known_documents
from esb.plugin.known_documents import DATA_RUN, KnownDocuments


def check(documents: KnownDocuments, **page: object) -> str:
    return documents.partner("a").check_items(page, "body.data", 'body["@delta"]', has_items=bool(page.get("data")))


@pytest.mark.parametrize(
    ("body", "media_type", "is_page"),
    [
        (b'\xef\xbb\xbf<?xml version="1.0"?>\n<!-- a -->\n<HTML lang="en">', "application/json", True),
        (b"<h1>Back soon</h1>", "Text/HTML; charset=utf-8", True),
        (b"<title>Book</title>", "text/xml", False),
        (b"<result>ok</result>", "text/html", False),
        (b'{"text": "<html>"}', "text/html", False),
    ],
)
def test_a_web_page_is_known_by_its_content(body, media_type, is_page):
    assert is_web_page(body, media_type) == is_page


def test_a_first_answer_during_an_outage_does_not_make_pages_usual():
    partner = KnownDocuments().partner("a")
    assert not any(partner.check_response(body, "") for body in [b"<html>", *[b"{}"] * DATA_RUN])
    assert partner.check_response(b"<html>", "")


def test_an_error_adds_no_names_unless_it_is_waived():
    documents = KnownDocuments()
    check(documents, message="closed")
    check(documents, data=[1])
    check(documents, data=[], message="closed")
    assert check(documents, message="closed")
    documents.has_waiver = lambda place, doubt: True
    check(documents, message="none")
    documents.has_waiver = lambda place, doubt: False
    assert not check(documents, message="none")


def test_a_name_that_the_configuration_reads_is_expected():
    documents = KnownDocuments()
    check(documents, data=[1])
    assert not check(documents, **{"@delta": "x"})


def test_names_and_partners_are_bounded(monkeypatch):
    monkeypatch.setattr(known_documents, "MAX_PARTNERS", 2)
    documents = KnownDocuments()
    check(documents, data=[1], **dict.fromkeys(map(str, range(MAX_NAMES * 2)), 1))
    assert [len(evidence.names) for evidence in documents.evidence.values()] == [MAX_NAMES]
    assert not check(documents, other=1)
    for name in "bcd":
        documents.partner(name).check_response(b"", "")
    assert len(documents.evidence) == 2


@pytest.mark.parametrize(
    ("page", "is_expected"),
    [
        ({"message": "no results"}, True),
        ({"meta": {"info": "No more records found."}}, True),
        ({"message": "No new data."}, True),
        ({"message": "Nothing found"}, True),
        ({"message": "no session found"}, False),
        ({"hasMore": False}, True),
        ({"paging": {"has_next_page": False}}, True),
        ({"error": False}, True),
        ({"hasMore": True}, False),
        ({"message": "no access"}, False),
        ({"message": "no results, because the database is down"}, False),
        ({"message": "no results", "success": False}, False),
    ],
)
def test_a_page_may_say_that_its_list_is_empty(page, is_expected):
    documents = KnownDocuments()
    check(documents, data=[1])
    assert (not check(documents, **page)) == is_expected
    assert check(documents, message="closed")


def test_a_first_page_that_says_it_is_empty_does_not_hide_later_errors():
    documents = KnownDocuments()
    check(documents, message="no results")
    check(documents, data=[1])
    assert check(documents, message="closed")
