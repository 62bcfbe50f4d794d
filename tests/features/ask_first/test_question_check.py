"""`esb check` refuses a question that cannot be asked or could do harm."""

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
GET = 'http = "GET https://shop.example.org/orders/{body.id}"'
QUESTION = 'target = "find", arrived = "status == 200", not_arrived = "status == 404"'


def codes(folder, find=GET, question=QUESTION, shop="", read='{ read = "json" }'):
    text = f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.find]
{find}
[target.shop]
http = "POST https://shop.example.org/orders"
ask_first = {{ {question} }}
{shop}
[route.orders]
from = {{ http = "POST /orders" }}
do = [{read}]
to = ["shop"]
"""
    return [problem.code for problem in load_with_problems(write_config(folder, text, {}), REGISTRY, {})[1]]


@pytest.mark.parametrize(
    "find",
    [
        GET,
        'http = "POST https://shop.example.org/search"\nonly_reads = true',
        'sql = "sqlite:///a.db"\nstatement = "SELECT id FROM orders WHERE id = :id"',
    ],
)
def test_a_question_and_only_reads_end_w302_and_the_asked_target_counts_as_used(tmp_path, find):
    assert codes(tmp_path, find) == []


@pytest.mark.parametrize(
    ("given", "code"),
    [
        ({"find": GET.replace("GET", "POST")}, "E560"),
        ({"find": GET.replace("GET", "DELETE")}, "E560"),
        ({"find": GET.replace("{body.id}", "")}, "E560"),
        ({"find": f'{GET}\ndo = [{{ write = "json" }}]'}, "E560"),
        ({"find": 'sql = "sqlite:///a.db"\ntable = "orders"\nupsert = "id"'}, "E560"),
        ({"find": 'sql = "sqlite:///a.db"\nstatement = "DELETE FROM orders WHERE id = :id RETURNING id"'}, "E560"),
        ({"shop": "only_reads = true"}, "E560"),
        ({"shop": '[target.both]\nany_of = ["shop", "find"]'}, "E560"),
        ({"question": QUESTION.replace('"find"', '"shop"')}, "E560"),
        ({"question": QUESTION.replace('"find"', '"fnid"')}, "E206"),
        ({"question": f'{QUESTION}, afer = "1m"'}, "E110"),
        ({"read": ""}, "E178"),
    ],
)
def test_a_wrong_question_is_refused(tmp_path, given, code):
    assert code in codes(tmp_path, **given)


@pytest.mark.parametrize("key", ['with = "{bdy.id}"', 'response = "body.id"'])
def test_the_expressions_of_a_question_are_checked(tmp_path, key):
    assert [code[0] for code in codes(tmp_path, question=f"{QUESTION}, {key}")] == ["E"]


@pytest.mark.parametrize(
    ("step", "warnings"),
    [
        ('saga = [{ ask = "shop" }]', []),
        ('saga = [{ ask = "shop" }], into = "body.made"', ["W560"]),
        ('saga = [{ ask = "shop" }], timeout = "30s"', ["W502"]),
        ('saga = [{ ask = "shop" }], timeout = "1h"', []),
        ('enrich = "shop", with = "{body}", into = "body.made", miss = "none"', ["W560"]),
    ],
)
def test_a_step_that_lacks_the_response_or_the_time_for_the_question_is_reported(tmp_path, step, warnings):
    found = codes(tmp_path, read=f'{{ read = "json" }}, {{ {step} }}')
    assert [code for code in found if code.startswith(("W5", "E"))] == warnings
