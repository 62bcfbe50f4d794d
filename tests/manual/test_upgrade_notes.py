"""The rows of the upgrade page are chosen by the settings of a configuration."""

import json
import re

import pytest
from support.small_configs import loaded, registry

from esb.cli.docs import find_text
from esb.config.tools.error_pages import MANUAL
from esb.config.tools.json_schema import build_schema
from esb.features.page.help import render_page
from esb.manual.sections import CONDITION
from esb.manual.upgrade_notes import FORMAT_1_SECTION, SEARCHES, UPGRADE_PAGE, find_store_version, list_upgrade_notes

PAGE = (MANUAL / UPGRADE_PAGE).read_text()
CONFIG = """esb = 2
[route.r]
owner = "it@example.org"
from = [{ file = "in", order = "mtime" }]
do = [{ read = "csv" }, { split = "rows" }, { keep = "timestamp(body.at) < now", reason = "late" }, { write = "json" }]
to = ["out"]
[target.out]
http = "PUT http://127.0.0.1:9/{body.id}"
"""


@pytest.mark.parametrize(
    ("condition", "keys"),
    [
        ("split", [["route.r.do.split"]]),
        ("from.sftp,from.file order=mtime", [["route.r.from.file", "route.r.from.order"]]),
        ("=timestamp(", [["route.r.do.keep"]]),
        ("target.http=put", [["target.out.http"]]),
        ("", [[]]),
        ("target.file", []),
        ("file.from", []),
        ("split order=name", []),
    ],
)
def test_a_row_applies_if_each_word_of_its_condition_holds(condition, keys):
    page = f"## From 0.6 to 0.7\n\n| if you | then |\n| --- | --- |\n| do `it` <!-- if: {condition} --> | So. |\n"
    notes = list(list_upgrade_notes(page, loaded(CONFIG), (0, 6)))
    assert notes == [{"section": "From 0.6 to 0.7", "text": "If you do it: So.", "keys": found} for found in keys]


@pytest.mark.parametrize(
    ("written_by", "store_format", "first"),
    [("", 21, "From 0.4 to 0.5"), ("", 22, "From 0.5 to 0.6"), ("0.7.1rc2", 23, "From 0.7 to 0.8"), ("2.70.0", 25, "")],
)
def test_the_notes_begin_with_the_version_of_the_store(written_by, store_format, first):
    notes = list_upgrade_notes(PAGE, loaded(CONFIG), find_store_version(written_by, store_format))
    assert min((note["section"] for note in notes), default="") == first


@pytest.mark.parametrize("has_new_format", [False, True])
def test_only_a_change_of_the_format_gets_its_notes(has_new_format):
    notes = list_upgrade_notes(PAGE, loaded(CONFIG), (0, 3), has_new_format=has_new_format)
    others = {note["section"] for note in notes if not re.fullmatch(r"From [\d.]+ to [\d.]+", note["section"])}
    assert others == ({FORMAT_1_SECTION} if has_new_format else set())


def test_only_a_split_into_a_table_hears_of_the_rows_that_a_crash_repeats():
    into_table = CONFIG.replace('http = "PUT http://127.0.0.1:9/{body.id}"', 'sql = "sqlite:///a.db"\ntable = "rows"')

    def find_keys(text: str) -> list[list[str]]:
        return [note["keys"] for note in list_upgrade_notes(PAGE, loaded(text), (1, 0)) if "size = 1" in note["text"]]

    assert find_keys(into_table) == [["route.r.do.split", "target.out.table"]]
    assert find_keys(CONFIG) == []


def test_everybody_is_sent_to_the_changelog_for_scripts_and_plugins():
    notes = list_upgrade_notes(PAGE, loaded(CONFIG), (1, 0))
    [text] = [note["text"] for note in notes if not note["keys"] and note["section"] == "From 1.0 to 2.0"]
    assert "CHANGELOG.md" in text


def test_each_key_of_a_condition_exists():
    alternatives = re.split("[ ,]", " ".join(CONDITION.findall(PAGE)))
    keys = {key for alternative in alternatives for key in alternative.partition("=")[0].split(".") if key}
    assert len(keys) > 50
    assert keys - SEARCHES.keys() - set(re.findall(r'"([\w-]+)": ', json.dumps(build_schema(registry())))) == set()


def test_readers_do_not_see_the_conditions():
    assert "-- if:" not in find_text("upgrade") + render_page(UPGRADE_PAGE)
