"""A configuration for each kind of link and edge by which a message reaches a target."""

from msgspec import Struct

from esb import Reply

READ = '{ read = "json" }'
POST = 'http = "POST http://erp.example.org/", id_header = "Key"'
RESPONSE = Reply(status=200, body=b'{"id": 7}')


class Way(Struct, frozen=True):
    """How the route `first` reaches the target `erp`. With `source` it does so through the route `next`."""

    to: str = '"shop"'
    step: str = ""
    middle: str = 'memory = "middle"'
    """The keys of a target in between."""
    failure: str = ""
    """The failure with which that target sends a message on its way."""
    source: str = ""


DEAD = 'memory = "middle", dead_letters = "route:next"'
QUESTION = 'ask_first = { target = "erp", with = "{body}", after = "1s", arrived = "true", not_arrived = "false" }'
WAYS = {
    "to": Way(to='"erp"'),
    "copy": Way(step='{ tap = "erp" }'),
    "request": Way(step='{ enrich = "erp", with = "{body}", into = "local.answer" }'),
    "member": Way(to='"middle"', middle='any_of = ["erp", "shop"], by = "order"'),
    "question": Way(to='"middle"', middle=f'http = "POST https://shop.example.org/", {QUESTION}', failure="timeout"),
    "handover": Way(to='"route:next"', source="route = true"),
    "response": Way(to='{ target = "middle", response = "route:next" }', source="route = true"),
    "dead": Way(to='"middle"', middle=DEAD, failure="400", source="route = true"),
    "dead copy": Way(step='{ tap = "middle" }', middle=DEAD, failure="400", source="route = true"),
    "call": Way(
        step='{ enrich = "route:next", with = "{body}", into = "local.answer" }',
        source='route = true, reply = "from:erp"',
    ),
    "topic": Way(to='"topic:sold"', source='topic = "sold"'),
}


def config_text(way: str, erp: str = POST, *, steps: str = READ, source: str = 'memory = "in"') -> str:
    """`erp` has the keys of that target. `steps` and `source` belong to the first route."""
    parts = WAYS[way]
    promise = ", only_reads = true" if way == "question" else ""
    all_steps = ", ".join(filter(None, (steps, parts.step)))
    text = f"""esb = 2
defaults.owner = "tests@example.org"
target.shop = {{ memory = "shop" }}
target.middle = {{ {parts.middle} }}
target.erp = {{ {erp}{promise} }}
route.first = {{ from = {{ {source} }}, do = [{all_steps}], to = [{parts.to}] }}
"""
    if parts.source:
        text += f'route.next = {{ from = {{ {parts.source} }}, do = [{READ if steps else ""}], to = ["erp"] }}\n'
    return text
