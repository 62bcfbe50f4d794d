"""The signs by which a response announces a further page."""

import pytest
from esb_plugins.steps.paging import further_page, next_link


@pytest.mark.parametrize(
    "body",
    [
        '{"value": [], "odata.nextLink": "Orders?$skip=20"}',
        '\ufeff{"items": [1], "hasMore": true}',
        '{"results": [1], "next": "https:\\/\\/api/x"}',
        '{"results": [1], "paging": {"next": {"after": "7"}}}',
        '{"_embedded": {"orders": [1]}, "_links": {"next": {"href": "/x"}}}',
        '{"members": [1], "response_metadata": {"next_cursor": "abc"}}',
        "<?xml version='1.0'?>\n<a:feed xmlns:a='x'><a:link href='x' rel = 'next'/></a:feed>",
        '<Bundle><link><relation value="next"/></link></Bundle>',
    ],
)
def test_a_known_sign_is_found(body):
    assert further_page(200, {}, body.encode())


@pytest.mark.parametrize(
    "body",
    [
        '{"items": [{"hasMore": true, "next": "https://api/x"}], "next": null}',
        '{"items": [1], "next": "2026-01-01", "next_cursor": ""}',
        '{"items": [1], "has_more": false, "next_cursor": "abc"}',
        '{"id": 1, "next": "https://pay/x"}',
        '<html><link rel="next" href="x"></html>',
        '{"next": ',
    ],
)
def test_data_and_a_last_page_announce_nothing(body):
    assert not further_page(200, {}, body.encode())


def test_a_cursor_that_the_state_remembers_is_followed_by_the_next_poll():
    assert not further_page(200, {}, b'{"items": [1], "next_cursor": "a"}', state="body.next_cursor")


@pytest.mark.parametrize("link", ['<a>; rel = "prev", <b> ; rel = "next"', '<b>; title = "x, y"; rel =next'])
def test_a_link_may_have_blanks_around_its_equals_signs(link):
    assert next_link(link) == "b"
