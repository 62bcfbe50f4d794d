"""`esb check` names what would go wrong silently, and does not warn of what cannot happen."""

import pytest
from support.dry_runs import HEAD, dry_bodies, run_command

ROUTE = '[route.a]\nfrom = { http = "POST /a" }\nto = ["out"]\n'
KEYED = '[auth.partners]\napi-key = "file:partners.keys"\n' + ROUTE.replace('/a"', '/a", auth = "partners"')
KEY = f"k1, {'0' * 64}, north"


def run(folder, text, *command):
    (folder / "routes.toml").write_text(HEAD + text)
    return run_command(*(command or ["check"]), "-f", str(folder / "routes.toml"))


@pytest.mark.slow
@pytest.mark.parametrize("first", ["Timeout", "DOWN", "Garbage", "Down FOR 1MS", "503 RETRY-AFTER=1"])
def test_the_answers_of_a_test_can_be_written_in_capitals(tmp_path, first):
    test = f"""[[test]]
name = "again"
route = "a"
given = {{ text = "hi" }}
answers = {{ out = ["{first}", "OK"] }}
expect = {{ delivered = {{ out = 1 }}, tries = {{ out = 2 }} }}
"""
    code, output = run(tmp_path, ROUTE + test, "test")
    assert code == 0, output


@pytest.mark.slow
@pytest.mark.parametrize("text", ["", "\n", "\ufeff", "# orders\n", "[field]\n"])
def test_an_empty_contract_is_refused(tmp_path, text):
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.toml").write_text(text)
    code, output = run(tmp_path, ROUTE + 'do = [{ read = "json" }, { check = "order@1" }]\n')
    assert (code, "order@1.toml" in output, "the contract is empty" in output) == (2, True, True), output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "printed"),
    [
        (f"{KEY}, 30.6.2031", "Write 2031-06-30"),
        (f"{KEY}, 06/30/2031", "Write 2031-06-30"),
        (f"{KEY}, 06/07/2031", "Write YEAR-MONTH-DAY"),
        (KEY.replace(",", ";"), "id, sha256, name, expiry"),
        (KEY.replace("k1", "k 1"), "the id"),
        (KEY.replace("k1", "k0"), "line 1"),
    ],
)
def test_a_wrong_line_of_a_key_file_is_named(tmp_path, line, printed):
    (tmp_path / "partners.keys").write_text(f"{KEY.replace('k1', 'k0')}, Never\n{line}\n")
    code, output = run(tmp_path, KEYED)
    assert (code, output.count("partners.keys:"), "partners.keys:2" in output, printed in output) == (2, 1, True, True)


def test_a_key_file_that_is_not_utf_8_is_named(tmp_path):
    (tmp_path / "partners.keys").write_text(KEY, "utf-16")
    assert "is not UTF-8" in run(tmp_path, KEYED)[1]


def test_a_new_key_gets_its_own_line_in_a_file_without_a_last_line_end(tmp_path):
    (tmp_path / "partners.keys").write_text(KEY)
    assert run(tmp_path, KEYED, "key", "new", "partners", "south")[0] == 0
    assert [line.split(", ")[2] for line in (tmp_path / "partners.keys").read_text().splitlines()] == ["north", "south"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "overlaps"),
    [
        ('file = "bills", match = "*.xml"', False),
        ('file = "bills", recursive = true', False),
        ('file = "in/north", match = "*.xml"', False),
        ('file = "in/north", match = "a*"', True),
        ('file = "in/north", match = "a.csv"', True),
        ('file = "in", match = "a*"', True),
    ],
)
def test_sources_overlap_only_when_folder_and_name_do(tmp_path, other, overlaps):
    first = '[route.a]\nfrom = { file = "in", recursive = true, match = "*.csv" }\nto = ["out"]\n'
    code, output = run(tmp_path, f'{first}[route.b]\nfrom = {{ {other} }}\nto = ["out"]\n')
    assert (code, "W325" in output) == (2 if overlaps else 0, overlaps), output


@pytest.mark.parametrize(("cron", "warns"), [("0 6 * * * *", True), ("0 6 * * *", False)])
def test_a_cron_of_six_fields_is_explained(tmp_path, cron, warns):
    code, output = run(tmp_path, f'[route.a]\nfrom = {{ timer = "t", cron = "{cron}" }}\nto = ["out"]\n')
    assert (code, "the first is the second" in output) == (2 if warns else 0, warns), output


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("drop/*.csv", '{ file = "drop", match = "*.csv" }'),
        ("/srv/drop", '{ file = "/srv/drop" }'),
        ("PUT /parts", '{ http = "PUT /parts" }'),
        ("https://api.example.org/a?b", '{ poll = "GET https://api.example.org/a?b", every = "5m" }'),
    ],
)
def test_a_source_written_as_a_text_gets_the_form_that_fits(tmp_path, text, hint):
    assert f"write from = {hint}" in run(tmp_path, f'[route.a]\nfrom = "{text}"\nto = ["out"]\n')[1]


def test_the_beginning_of_a_key_is_answered_with_the_whole_key(tmp_path):
    assert "skip_first" in run(tmp_path, ROUTE + 'do = [{ read = "csv", skip = 1 }]\n')[1]


def test_a_body_of_bytes_is_not_said_to_be_written_as_json(tmp_path):
    route = ROUTE + 'do = [{ read = "json" }, { set = { body = "bytes(body.note)" } }]\n'
    assert dry_bodies(tmp_path, route, b'{"note": "hi"}') == ["hi"]
    assert "W301" not in run(tmp_path, route)[1]
