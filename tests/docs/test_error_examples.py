"""The example of an error page is real: its files and its commands give exactly what the page shows, with its code.
Those of A and D codes need a bus: tests/docs/test_error_answers.py and test_error_attempts.py."""

from pathlib import Path

import pytest
from support.documents import blocks
from support.page_in_process import followed
from support.paths import ROOT

PAGES = ROOT / "docs" / "reference" / "errors"
SHOWN = sorted(page.stem for page in PAGES.glob("[!AD]*.md") if any(block.kind == "console" for block in blocks(page)))
WITHOUT = {
    "E150": "a plugin whose step waits",
    "E100": "stands for the whole",
    "E260": "needs a running bus",
    "E261": "needs a running bus",
    "E265": "needs a running group; tests/features/cluster/nodes/test_homes.py has one",
    "E292": "needs a running bus; tests/features/canary/test_canary.py has one",
    "E330": "needs a running bus; tests/features/canary/test_canary.py has one",
    "E344": "needs a plugin that is wrong",
    "E731": "needs a bus that starts; tests/admin/access/test_users.py has one",
    "E900": "a fault of esb has no input",
    "M200": "the root of others",
    "M632": "needs a sender over HTTP; tests/plugins/adapters/http/test_http_terms.py has one",
    "M890": "needs a workbook from a spreadsheet; tests/plugins/formats/xlsx/test_cells.py has some",
    "M910": "needs a broker; tests/plugins/adapters/kafka/test_kafka.py has one",
    "M921": "needs a registry; tests/network/test_registry_framing.py has one",
    "M923": "needs a binary record; tests/plugins/formats/protobuf/test_codec_protobuf.py has some",
    "M960": "needs a queue; tests/plugins/adapters/aws/test_eventbridge.py has one",
    "M470": "needs two nodes; tests/plugins/file_kit/test_seen_content.py has one",
    "M590": "needs a queue; tests/plugins/adapters/aws/test_sqs.py has one",
    "M591": "needs a bucket; tests/plugins/adapters/aws/test_s3.py has one",
    "W511": "depends on the files of the machine; tests/config/lint/test_named_files.py has some",
    "M550": "needs a record with a key; tests/plugins/adapters/kafka/test_key_steps.py has one",
    "M580": "needs a schema; tests/plugins/formats/avro/test_avro_unions.py has one",
    **dict.fromkeys(("M581", "M582", "M583"), "needs a change event; tests/plugins/steps/test_debezium.py has some"),
    "W590": "needs the extra aws; tests/plugins/adapters/aws/test_s3.py has one",
    "W591": "needs the extra mail; tests/plugins/adapters/mail/test_smtp_target.py has one",
    "E922": "needs a schema file; tests/plugins/formats/protobuf/test_codec_protobuf.py has some",
    "M880": "needs a queue; tests/plugins/adapters/amqp/test_amqp_packing.py has one",
    "M891": "needs a workbook; tests/plugins/formats/xlsx/test_workbook.py has some",
    "M219": "found when the parts are made",
    "M221": "the check of the table finds it before, as E175",
    "M230": "the root of others",
    "M260": "takes as long as step_timeout",
    "M346": "needs an operator; tests/engine/staged/test_whole_gather.py has one",
    "M354": "needs a system that is asked; tests/engine/staged/test_requests.py has one",
    "M355": "needs a system that is asked; tests/engine/staged/test_requests.py has one",
    "M356": "needs a system that is asked; tests/engine/staged/test_released_requests.py has one",
    **dict.fromkeys(("M540", "M541"), "needs an API; tests/plugins/steps/test_enrich_pages.py has some"),
    "M660": "needs a system that is asked; the pattern saga has one",
    "M662": "needs a store; tests/plugins/steps/test_store_body.py has one",
    "M661": "needs a system that is asked; tests/engine/staged/test_sagas.py has one",
    **dict.fromkeys(("M592", "M860", "M861", "M862"), "needs gpg and keys; tests/plugins/steps/test_pgp.py has one"),
    "W860": "needs a machine without gpg; tests/plugins/steps/test_pgp.py has one",
    "M270": "needs a running bus: the job partner-keys-and-dedupe shows it",
    "M281": "the check of the table finds it before, as E179",
    "M289": "needs an earlier file",
    "M920": "found when the parts are made",
    "M283": "found when the parts are made",
    "M284": "needs a source",
    "M286": "no input is known that gives it",
    "M291": "found when the parts are made",
    "M295": "needs three deaths",
    "M296": "needs a source",
    "M297": "needs a broker",
    "M298": "needs a broker",
    "M700": "needs a source; tests/network/test_serving.py has one",
    "M800": "needs a written interchange; tests/features/counters/test_numbering.py has one",
    "M780": "needs an analyser; tests/plugins/adapters/stream/astm/test_source.py has one",
    "M781": "needs a source; tests/plugins/adapters/mllp/test_source.py has one",
    "M820": "needs a megabyte; tests/engine/routing/test_variables.py has one",
    **dict.fromkeys(("W610", "W842", "W910"), "reported as W615"),
    "W279": "needs a store; tests/admin/changes/test_late_renames.py has one",
    "W481": "needs a running bus; tests/admin/monitoring/test_notices.py has one",
    "W530": "needs a plugin; tests/config/lint/test_secret_names.py has one",
    "W871": "tells of days to come; tests/features/policy/test_house_rules.py has one",
    "W356": "tells of days to come; tests/config/contracts/test_contract_versions.py has some",
    **dict.fromkeys(("M340", "M341", "M342", "M343", "M344", "M345"), "found when a stored message is planned on"),
}
"""Codes of tables and messages whose pages have no example that can be run, and why."""


@pytest.mark.parametrize("code", SHOWN)
@pytest.mark.slow
@pytest.mark.soak(ci_step=4)
def test_the_example_of_a_page_gives_what_the_page_shows(
    code: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    assert code in followed(PAGES / f"{code}.md")


def test_every_code_of_a_table_or_a_message_has_an_example_or_a_reason_why_not() -> None:
    bare = {
        page.stem
        for page in PAGES.glob("[EMW]*.md")
        if page.stem not in SHOWN and "Wrong:\n\n```toml" not in page.read_text()
    }
    assert bare == WITHOUT.keys()
