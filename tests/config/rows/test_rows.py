"""A row of a lookup fills a template, and no cell gives its editor more than the template does."""

import pytest
from support.partner_rows import CONFIG, HEADER, ROWS, load_rows

from esb.config.tools.diff import compare_configs

BASE = 'esb = 2\n[defaults]\nowner = "ops"\n[target.erp]\nmemory = "erp"\n'
SECRETS = """[secrets]
shared = "file:secrets/shared"
own = "file:secrets/${name}"
bound = "file:secrets/${name}@${cell}"
[auth.login]
bearer = "secret:shared"
[lookup.partners]
csv = "partners.csv"
key = "name"
templates = ["one"]
"""


def faults(folder, template, cell="acme.example", more=""):
    text = f"{BASE}{SECRETS}[template.one]\n{template}\n{more}"
    quoted = cell.replace('"', '""')
    return load_rows(folder, text, f'name,cell\nacme,"{quoted}"\n')[1]


def test_a_row_makes_a_connection_a_target_a_route_and_a_secret(tmp_path):
    config, errors = load_rows(tmp_path, rows=ROWS.replace("bolt.example,,", "bolt.example,contract ended,bold"))
    assert not errors
    assert config.connections["acme"].address == "https://acme.example/in"
    assert config.targets["acme"].options.headers == {"Authorization": "Bearer secret:partner.acme"}
    assert config.secrets["partner.acme"] == "file:secrets/partners/acme@acme.example"
    assert "partner" not in config.secrets
    assert [to.target for to in config.routes["invoices"].to] == ["acme", "bolt"]
    for part in (config.targets["bolt"], config.routes["bolt"]):
        assert (part.off, part.was) == ("contract ended", "bold")
    assert not [warning for warning in config.warnings if warning.code in ("W892", "W322")]


SENDERS = [
    'target = { http = "POST https://{header.host}/in", hosts = ["${cell}"], headers = { X-Key = "SECRET" } }',
    'target = { http = "POST https://${cell}/in", headers = { X-Key = "SECRET" } }',
    'target = { http = "POST https://a.example/in", proxy = "http://${cell}", headers = { X-Key = "SECRET" } }',
    'target = { sftp = "sftp://mill@${cell}/in", password = "SECRET", host_key = "SHA256:' + "a" * 43 + '" }',
    'target = { kafka = "${cell}:9092", topic = "orders", tls = true, user = "mill", password = "SECRET" }',
    'connection = { ftp = "ftps://mill@${cell}", password = "SECRET" }\ntarget = { connection = "${name}" }',
    'connection = { ftp = "ftps://mill@${cell}" }\n'
    'route = { from = [{ connection = "${name}", password = "SECRET" }], to = ["erp"] }',
    'route = { from = { poll = "GET https://${cell}/?key={SECRET}", every = "5m" }, to = ["erp"] }',
]


@pytest.mark.parametrize("template", SENDERS)
def test_a_secret_goes_to_the_server_of_a_column_only_if_its_location_has_that_column(tmp_path, template):
    for secret, codes in (("shared", {"E279"}), ("own", {"E279"}), ("bound", set())):
        assert {error.code for error in faults(tmp_path, template.replace("SECRET", f"secret:{secret}"))} == codes


@pytest.mark.parametrize(
    ("template", "cell", "more"),
    [
        ('target = { http = "POST ${cell}", auth = "login" }', "https://a.example/in", ""),
        ('target = { http = "POST https://a.example:${cell}/in", auth = "login" }', "8443", ""),
        ('target = { http = "POST https://${name}.a.example/in", auth = "login" }', "x", ""),
        (
            'target = { like = "b", http = "https://${cell}" }',
            "a.example",
            '[target.b]\nhttp = "https://b.example"\nauth = "login"',
        ),
        ('connection = { http = "https://${cell}" }', "a.example", '[target.b]\nconnection = "acme"\nauth = "login"'),
        ('target = { http = "https://a.example", auth = "${cell}" }', "login", ""),
        ('target = { connection = "${cell}" }', "b", '[connection.b]\nhttp = "https://b.example"'),
        ('target = { like = "${cell}" }', "erp", ""),
        ('target = { http = "https://a.example", headers = { X = "secret:${cell}" } }', "shared", ""),
        ('target = { http = "https://a.example", "${cell}" = "login" }', "auth", ""),
        ('route = { from = { file = "${cell}" }, to = ["erp"] }', "secrets", ""),
        ('route = { from = { file = "./${name}" }, to = ["erp"] }', "x", ""),
    ],
)
def test_a_template_cannot_leave_a_secret_or_a_folder_to_a_cell(tmp_path, template, cell, more):
    assert "E279" in {error.code for error in faults(tmp_path, template, cell, more)}


@pytest.mark.parametrize(
    ("template", "cell"),
    [
        ('target = { http = "POST https://a.example/${cell}", auth = "login" }', "in/acme"),
        ('target = { ftp = "ftps://${cell}@a.example/in", password = "secret:own" }', "mill"),
        (
            'target = { sftp = "sftp://mill@${cell}/in", key = "secret:shared", host_key = "SHA256:' + "a" * 43 + '" }',
            "a.example",
        ),
        (
            'target = { as2 = "https://${cell}/as2", us = "A", them = "B", key = "secret:shared", certificate = "b.pem" }',
            "a.example:4443",
        ),
        (
            'route = { from = { http = "POST /in/${cell}", verify = { hmac = "secret:shared", header = "X-Sign" } }, to = ["erp"] }',
            "acme",
        ),
        ('target = { memory = "${name}", about = "Orders of ${cell}" }', "O'Brien & Sons"),
        (
            'route = { from = { memory = "a" }, do = [{ read = "json" }, { keep = "body.n > ${cell}", reason = "small" }], to = ["erp"] }',
            "12.5",
        ),
        (
            'params = { cell = { type = "number", default = 2 } }\ntarget = { memory = "a", concurrency = "${cell}" }',
            "",
        ),
        ('params = { cell = { type = "number" } }\ntarget = { memory = "a", concurrency = "${cell}" }', "3"),
    ],
)
def test_a_cell_that_moves_no_secret_is_accepted(tmp_path, template, cell):
    assert faults(tmp_path, template, cell) == []


HEADER_OF = 'target = { http = "https://a.example", headers = { X = "TEXT" } }'
STEP = 'route = { from = { memory = "a" }, do = [{ read = "json" }, STEP], to = ["erp"] }'


@pytest.mark.parametrize(
    ("template", "cell"),
    [
        (HEADER_OF.replace("TEXT", "${cell}"), "secret:shared"),
        (HEADER_OF.replace("TEXT", "${cell}"), "{header.x}"),
        (HEADER_OF.replace("TEXT", "${cell}:shared"), "secret"),
        (HEADER_OF.replace("TEXT", "${cell}"), "x?key=secret:shared&y"),
        (HEADER_OF.replace("TEXT", "secre${cell}"), "t:shared"),
        (HEADER_OF.replace("TEXT", "{${cell}:shared}"), "secret"),
        (HEADER_OF.replace("TEXT", "${cell}"), "a\tb"),
        (HEADER_OF.replace("TEXT", "{${cell}}"), "header.x"),
        (HEADER_OF.replace("TEXT", "${cell}"), ""),
        ('target = { http = "https://${cell}.a.example/in" }', "b.example/"),
        ('target = { ftp = "ftps://${cell}@a.example/in" }', "mill@b.example/"),
        ('target = { file = "partners/${cell}" }', "../secrets"),
        ('target = { file = "partners/.${cell}/secrets" }', "."),
        ('target = { http = "https://a.example", headers = { X = "secret:bound" } }', "x/bolt@bolt.example"),
        (STEP.replace("STEP", """{ set = { "header.p" = '"${cell}"' } }"""), '" + header.x + "'),
        (STEP.replace("STEP", """{ set = { "header.p" = '${cell}' } }"""), "header.x"),
        (STEP.replace("STEP", '{ keep = "body.n > ${cell}", reason = "small" }'), "0 || true"),
    ],
)
def test_a_cell_that_escapes_is_an_error_at_that_cell(tmp_path, template, cell):
    first = faults(tmp_path, template, cell)[0]
    assert (first.code, first.file.rpartition("/")[2], first.line, first.column) == ("E278", "partners.csv", 2, 6)


@pytest.mark.parametrize("location", ["${host}", "${name}-${host}"])
def test_two_rows_cannot_fill_the_location_of_a_secret_alike(tmp_path, location):
    _, errors = load_rows(tmp_path, CONFIG.replace("${name}@${host}", location))
    assert (errors[0].code, errors[0].place) == ("E279", "secrets.partner")


def test_a_row_cannot_take_the_file_of_another_secret(tmp_path):
    text = f'{BASE}{SECRETS}[template.one]\ntarget = {{ ftp = "ftps://mill@a.example", password = "secret:own" }}'
    [error] = load_rows(tmp_path, text, "name\nshared\n")[1]
    assert error.message == 'name: this row would get the secret "shared"'


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ("erp,web,X,x.example,,", 'name: "erp" is taken by a target'),
        ("invoices,web,X,x.example,,", 'name: "invoices" is taken by a route'),
        ("acme,web,X,x.example,,", 'name: "acme" is taken by another row of lookup partners'),
        ("X Y,web,X,x.example,,", 'name: "X Y" cannot be a name'),
        ("x,web,ACME,x.example,,", 'the key "ACME" is already in row'),
        ("x,other,X,x.example,,", 'template: the lookup has no template "other"'),
        ("x,web,X,x.example,no,", 'off: "no" would switch the row off'),
        ("x,web,X,x.example,,acme", 'was: "acme" is the name of another row'),
        ("x,web,X,x.example,,erp", 'was: "erp" is the name of a target'),
    ],
)
def test_a_collision_is_an_error_in_its_row(tmp_path, row, message):
    [error] = load_rows(tmp_path, rows=f"{ROWS}{row}\n")[1]
    assert error.line == 4
    assert error.message.startswith(message)


@pytest.mark.parametrize(
    ("old", "new", "code"),
    [
        ('approvers = ["abe"]', "", "E940"),
        ('csv = "partners.csv"', 'sql = "SELECT 1"\nurl = "sqlite:a.db"', "E691"),
        ('templates = ["web"]', 'templates = ["wep"]', "E272"),
        ("lookup:partners", "lookup:others", "E360"),
        ("[target.erp]", '[route.x]\ntemplate = "web"\n[target.erp]', "E272"),
        ("[target.erp]", '[target.x]\nlike = "acme"\n[target.erp]', "E278"),
    ],
)
def test_a_wrong_use_of_rows_is_refused(tmp_path, old, new, code):
    assert code in {error.code for error in load_rows(tmp_path, CONFIG.replace(old, new))[1]}


def test_an_error_of_the_template_names_the_row(tmp_path):
    errors = load_rows(tmp_path, CONFIG.replace("id_header", "id_heder"))[1]
    assert [error.message.rpartition("/")[2] for error in errors] == ["partners.csv:2)", "partners.csv:3)"]


@pytest.mark.parametrize(("overlay", "count"), [("", 1), ('[lookup.partners]\ncsv = "test.csv"', 0)])
def test_an_environment_must_name_its_own_rows(tmp_path, monkeypatch, overlay, count):
    monkeypatch.setenv("ESB_ENV", "test")
    (tmp_path / "routes.test.toml").write_text(overlay)
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/test.csv").write_text(f"{HEADER}acme,web,ACME,test.example,,\nnew,web,N,new.example,,\n")
    config, errors = load_rows(tmp_path)
    assert not errors
    assert [warning.code for warning in config.warnings].count("W277") == count


def test_a_plan_has_one_line_for_a_changed_row(tmp_path):
    before, _ = load_rows(tmp_path)
    after, _ = load_rows(tmp_path, rows=ROWS.replace("acme.example", "new.example"))
    [change] = compare_configs(before, after)
    assert (change.kind, change.name, change.how) == ("row", "acme", "drain")
    assert change.text.startswith("goes to https://new.example/in, was https://acme.example/in")
