"""Lists and optional values in the query of a URL."""

import pytest
from support.api_bus import api_bus
from support.http_peer import answer, peer
from support.small_configs import BEGIN, found
from support.waiting import until

from esb import ExpressionError
from esb.expressions import Environment

BODY = {"two": ["a & b", "[ ]"], "one": ["x"], "none": [], "null": None, "gap": [1, None], "deep": [[1]], "zero": 0}


def filled(path):
    return Environment().compile_template(path).fill({"body": BODY}, "url")


@pytest.mark.parametrize(
    ("template", "url"),
    [
        ("/?t={body.two}&u[]={body.two}", "/?t=a%20%26%20b&t=%5B%20%5D&u[]=a%20%26%20b&u[]=%5B%20%5D"),
        ("/?t={body.one}&u={body.two[1]}", "/?t=x&u=%5B%20%5D"),
        ("/?t={['', 'a', '']}&flag", "/?t=&t=a&t=&flag"),
        ("/?a={optional(body.absent)}&b={optional(body.zero)}&c={optional(body.none)}", "/?b=0"),
        ("/?a={body.?absent}&b={optional(body['null'])}#top", "/#top"),
        ("/?a={optional([true, false])}", "/?a=true&a=false"),
    ],
)
def test_a_list_repeats_its_parameter_and_no_value_leaves_it_out(template, url):
    assert filled(template) == url


@pytest.mark.parametrize(
    "template",
    [
        "/?t={body.none}", "/?t={body['null']}", "/?t={body.gap}", "/?t={body.deep}", "/?t={body}", "/t={body.two}",
        "/?t=x{body.two}", "/?t={body.two}x", "/?q=a={optional(body.absent)}", "/{body.two}?t={body.two}",
    ],
)  # fmt: skip
def test_a_value_without_a_clear_form_is_refused(template):
    with pytest.raises(ExpressionError) as raised:
        filled(template)
    assert raised.value.code == "M261"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("codec", "body"), [("json", '{"o": {"t": [1, 2]}}'), ("xml", '<o><t a="b">1</t><t>2</t></o>')]
)
async def test_a_request_and_a_delivery_have_the_query_beside_a_secret(tmp_path, codec, body):
    (tmp_path / "key").write_text("the-long-key")
    async with peer(answer(200, "{}", content_type="application/json")) as there:
        text = f"""[secrets]
key = "file:key"
[target.api]
http = "GET {there.url()}?z={{optional(body.o.zip)}}&t={{body.o.t}}&k={{secret:key}}"
[route.r]
from = {{ http = "POST /in" }}
do = [{{ read = "{codec}" }}, {{ enrich = "api", with = "{{body}}", into = "body.o.more" }}]
to = ["api"]"""
        async with api_bus(tmp_path, text) as bus:
            await bus.post(body)
            await until(lambda: len(there.seen) == 2)
    assert {seen.line for seen in there.seen} == {"GET /orders?t=1&t=2&k=the-long-key HTTP/1.1"}


def test_the_key_query_points_to_the_url():
    problems = found(f'{BEGIN}[target.api]\nhttp = "GET http://127.0.0.1/"\nquery = {{ a = "1" }}')
    assert "is in its URL" in next(problem.hint for problem in problems if problem.code == "E110")
