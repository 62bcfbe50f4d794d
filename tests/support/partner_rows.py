"""A configuration whose partners are rows of a lookup."""

from pathlib import Path

from support.users import USERS, user_section

from esb.config.loader import load_with_problems
from esb.config.model import Config
from esb.config.with_plugins import load_config_plugins
from esb.errors import Problem
from esb.testing.harness import write_config

CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[secrets]
shared = "file:secrets/shared"
partner = "file:secrets/partners/${name}@${host}"
[lookup.partners]
csv = "partners.csv"
key = "id"
templates = ["web"]
editors = ["edda"]
approvers = ["abe"]
[template.web.connection]
http = "https://${host}/in"
[template.web.target]
connection = "${name}"
method = "POST"
headers = { Authorization = "Bearer secret:partner" }
id_header = "Idempotency-Key"
[template.web.route]
from = { file = "partners/${name}" }
do = [{ set = { "header.partner" = '"${id}"' } }]
to = ["erp"]
[target.erp]
memory = "erp"
[route.invoices]
from = { memory = "invoices" }
do = [{ read = "json" }, { set = { "local.partner" = 'lookup("partners", body.customer)' } }, { write = "json" }]
to = { from = "{local.partner.name}", allow = ["lookup:partners"] }
""" + "".join([USERS, user_section("edda", "editor"), user_section("abe", "editor")])
HEADER = "name,template,id,host,off,was\n"
ROWS = f"{HEADER}acme,web,ACME,acme.example,,\nbolt,web,BOLT,bolt.example,,\n"
FILES = {
    "lookups/partners.csv": ROWS.encode(),
    "secrets/shared": b"the-shared-secret",
    "secrets/partners/acme@acme.example": b"the-secret-of-acme",
    "secrets/partners/bolt@bolt.example": b"the-secret-of-bolt",
}


def load_rows(folder: Path, text: str = CONFIG, rows: str = ROWS) -> tuple[Config, list[Problem]]:
    """Returns the configuration and its errors."""
    file = write_config(folder, text, {"lookups/partners.csv": rows})
    config, problems = load_with_problems(file, load_config_plugins(file), {})
    assert config is not None
    return config, [problem for problem in problems if problem.severity == "error"]
