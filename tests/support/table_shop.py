"""A configuration with a lookup that needs approval and a routing table that does not, and their editors."""

from pathlib import Path

from support.users import SECTIONS, user_section

_CONFIG = """
esb = 2
[bus]
name = "shop"
time_zone = "Europe/Berlin"
{admin}
[defaults]
owner = "Sales IT"
[lookup.plants]
csv = "{plants}"
key = "code"
types = {{ plant = "int" }}
editors = ["edith"]
approvers = ["anna"]
[target.erp]
{erp}
[target.wms]
memory = "wms"
[map.order]
order = "body.id"
plant = "body.site.plant"
[route.orders]
from = {{ memory = "orders" }}
keys = {{ order = "{{body.id}}" }}
do = [
  {{ read = "json" }},
  {{ enrich = "plants", with = "{{body.code}}", into = "body.site", miss = "park" }},
  {{ map = "order" }},
  {{ write = "json" }},
]
to = ["erp"]
[route.returns]
from = {{ memory = "returns" }}
keys = {{ order = "{{body.id}}" }}
do = [{{ read = "json" }}]
cases = {{ table = "partners.csv", on = "body.partner", otherwise = "park", editors = ["edith", "emil"] }}
"""
PLANTS = "code;plant;city\r\nK;1000;Köln\r\nHH;9999;Hamburg\r\nM;1200;München\r\n"
PARTNERS = "key,name,to,note\nacme,Acme,erp,\nbolt,Bolt,wms,\ncora,Cora,erp,since May\n"
FILES = {"lookups/plants.csv": PLANTS.encode(), "lookups/partners.csv": PARTNERS.encode()}
_USERS = (
    "".join(user_section(name, "editor") for name in ("edith", "emil", "anna")) + SECTIONS["vera"] + SECTIONS["ada"]
)


def shop_config(admin: str = "", erp: str = 'memory = "erp"', plants: str = "plants.csv") -> str:
    return _CONFIG.format(admin=admin, erp=erp, plants=plants) + _USERS


def write_tables(folder: Path) -> None:
    (folder / "lookups").mkdir()
    for name, content in FILES.items():
        (folder / name).write_bytes(content)
