"""Rows that name the certificate of a partner, and rows whose callers are refused."""

import ssl
from datetime import date
from hashlib import sha256

import pytest
from esb_plugins.adapters.as2.keyring import read_keyring
from esb_plugins.adapters.as2.peers import make_identity
from support.as2_bus import certificate_of, key_files
from support.partner_rows import CONFIG, FILES
from support.table_bus import open_table_bus

from esb.admin.changes.trial_components import open_components
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.source_problems import REFUSAL_SHOWN_S, list_refused_partners, list_refused_strangers
from esb.errors import Problem

AS2 = """
[template.as2]
connection = { as2 = "https://${host}/", us = "MILL", them = "${id}", key = "secret:as2", certificate = "${certificate}" }
target = { connection = "${name}", safe_to_repeat = false }
route = { from = { connection = "${name}" }, to = ["erp"] }
"""
TEXT = CONFIG.replace('["web"]', '["web", "as2"]').replace("[secrets]", '[secrets]\nas2 = "file:secrets/as2"') + AS2
ROWS = b"""name,template,id,host,certificate,off,was
acme,web,ACME,acme.example,,,
bolt,as2,BOLT,127.0.0.1:9,certificates/bolt.pem,,
"""


def open_partners(folder):
    text = TEXT.replace("[bus]", '[bus]\nhttp = "127.0.0.1:2"')
    return open_table_bus(folder, text, {**FILES, **key_files(), "lookups/partners.csv": ROWS})


def describe(name):
    der = ssl.PEM_cert_to_DER_cert(certificate_of(name).decode())
    return f'"CN={name}" (SHA-256 {sha256(der).digest().hex(":").upper()}, ends 20'


async def test_the_approver_sees_a_new_certificate_and_the_old_one_without_a_secret(tmp_path):
    async with open_partners(tmp_path) as tables:
        (tmp_path / "secrets/as2").unlink()
        lines = []
        for cells in ({"certificate": " ".join(certificate_of("NEXT").decode().split())}, {"host": "127.0.0.1:10"}):
            draft = await tables.draft("partners.csv", id="BOLT", **cells)
            lines.append((await tables.get("/review", draft=draft["id"]))["warnings"][0]["text"])
            await tables.act("/discard", draft)
    assert f"trusts {describe('NEXT')}" in lines[0]
    assert f", was {describe('BOLT')}" in lines[0]
    assert "trusts" not in lines[1]


async def test_a_missing_certificate_is_one_error_at_its_cell(tmp_path):
    async with open_partners(tmp_path) as tables:
        (tmp_path / "certificates/bolt.pem").unlink()
        [problem] = await open_components(tables.bus.config, tables.bus.registry, date(2027, 1, 1))
    assert (problem.code, problem.file.endswith("partners.csv"), problem.line) == ("E121", True, 3)
    assert problem.message.startswith('certificate: "certificates/bolt.pem" cannot be read')


async def test_a_refused_caller_is_shown_for_a_row_for_a_day_and_not_for_a_shared_source(tmp_path):
    async with open_partners(tmp_path) as tables:
        control = create_control_bus(tables.bus)
        for source in ("route.acme", "route.invoices"):
            await tables.bus.services.report_login(source, "127.0.0.1", Problem("A312", "wrong signature"), None)
        assert [item["component"] for item in list_refused_strangers(control)] == ["route.acme"]
        assert list_refused_partners(control) == []
        tables.harness.clock.advance(REFUSAL_SHOWN_S + 1)
        assert list_refused_strangers(control) == []


def open_change_over(folder, cells):
    params = 'params = { second = { default = "" }, legacy = { type = "boolean", default = false } }\n'
    text = TEXT.replace('"${certificate}"', '["${certificate}", "${second}"], legacy = "${legacy}"') + params
    rows = f"name,template,id,host,certificate,second,legacy\nbolt,as2,BOLT,127.0.0.1:9,certificates/bolt.pem,{cells}\n"
    files = {**FILES, **key_files(), "lookups/partners.csv": rows.encode()}
    return open_table_bus(folder, text.replace("[bus]", '[bus]\nhttp = "127.0.0.1:2"'), files)


@pytest.mark.parametrize(
    ("cells", "names", "is_legacy"),
    [
        (",", ["BOLT"], False),
        ("certificates/next.pem,true", ["BOLT", "NEXT"], True),
        ("PASTED,FALSE", ["BOLT", "NEXT"], False),
    ],
)
async def test_a_row_can_name_a_second_certificate_and_legacy(tmp_path, cells, names, is_legacy):
    pasted = " ".join(certificate_of("NEXT").decode().split())
    async with open_change_over(tmp_path, cells.replace("PASTED", pasted)) as tables:
        config = tables.bus.config
        for spec in (config.targets["bolt"], *config.routes["bolt"].sources):
            keyring = read_keyring(spec.options, tables.bus.services.context(spec, "bolt"))
            assert keyring.theirs == [make_identity(name).certificate for name in names]
            assert keyring.is_legacy is is_legacy


async def test_a_missing_second_certificate_is_one_error_at_its_cell(tmp_path):
    async with open_change_over(tmp_path, "certificates/next.pem,") as tables:
        (tmp_path / "certificates/next.pem").unlink()
        [problem] = await open_components(tables.bus.config, tables.bus.registry, date(2027, 1, 1))
    assert (problem.code, problem.file.endswith("partners.csv"), problem.line) == ("E121", True, 2)
    assert problem.message.startswith('second: "certificates/next.pem" cannot be read')
