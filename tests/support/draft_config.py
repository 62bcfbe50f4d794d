"""A configuration with a template, its users, and values that must stay hidden."""

from support.users import USERS, user_section

ROUTES = """esb = 2
[defaults]
owner = "Sales IT"

[target.erp]
file = "out"
# password = "an-old-password"

[map.order]
number = "body.id"

[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]

[template.partner]
about = "The orders of a partner"
params.partner = { about = "the partner's short name" }
params.least = { default = "0", about = "the smallest total" }
params.target = { type = "target", default = "erp" }
route.from = { file = "partners/${partner}" }
route.do = [{ read = "json" }, { keep = 'body.by == "${partner}" && body.total > ${least}', reason = "other" }]
route.to = ["${target}"]
"""
CONFIG = ROUTES + USERS + user_section("erika", "editor")
