"""A route whose routing table has condition columns."""

from support.users import USERS, user_section

DEPOTS = "country,postcode,kg,to,note\nDE,01000-09999,> 30,leipzig,heavy goods\nDE | AT,,,hamburg,\n"
_TARGETS = [
    f'[target.{name}]\nfile = "{name}"\nname = "{{message.id}}.json"\ndo = [{{ write = "json" }}]\n'
    for name in ("leipzig", "hamburg", "lyon")
]
CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[route.orders]
from = { file = "in" }
do = [{ read = "json" }]
[route.orders.cases]
table = "depots.csv"
when = { country = "body.country", postcode = "body.zip", kg = "body.kg" }
allow = ["leipzig", "hamburg", "lyon"]
editors = ["edda"]
otherwise = "park"
""" + "".join([*_TARGETS, USERS, user_section("edda", "editor"), user_section("nils", "editor")])
