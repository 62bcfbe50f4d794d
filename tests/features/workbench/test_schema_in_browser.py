"""The workbench takes a schema in place of a wanted result, and one for the input."""

import re
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.page_bus import check_accessibility, open_tab, take_screenshots
from support.page_steps import press
from support.workbench import INVOICE

from esb.features.workbench.folder_site import serve_folder

pytestmark = pytest.mark.asyncio(loop_scope="module")
SCHEMA = '<schema xmlns="http://www.w3.org/2001/XMLSchema" xmlns:e="urn:erp" targetNamespace="urn:erp">{}</schema>'
ROOT = '<element name="{}"><complexType><sequence><element ref="e:No"/></sequence></complexType></element>'
FILES = {
    "other/unused.xsd": "",
    "doc/erp.xsd": '<include schemaLocation="../common/no.xsd"/>' + ROOT.format("Bill") + ROOT.format("Credit"),
    "common/no.xsd": '<element name="No" type="string"/>',
}


async def test_a_schema_gets_its_folder_and_its_root_and_becomes_the_contract(browser: Browser, tmp_path: Path) -> None:
    for name, content in FILES.items():
        (tmp_path / "xsd" / name).parent.mkdir(parents=True)
        (tmp_path / "xsd" / name).write_text(SCHEMA.format(content))
    (tmp_path / "invoice.xml").write_text(INVOICE)
    (tmp_path / "sender.xsd").write_text(SCHEMA.format('<element name="Invoice"/>'))
    (project := tmp_path / "project").mkdir()
    async with serve_folder(project / "routes.toml", "bills") as links, open_tab(browser, links.page_url) as tab:
        await tab.goto(links.issue("me"))
        await tab.wait_for_selector("#bench[data-ready]:not([data-busy])")
        await tab.locator("#wanted-file").set_input_files(tmp_path / "xsd/doc/erp.xsd")
        await expect(tab.locator("#message")).to_contain_text("erp.xsd needs ../common/no.xsd")
        await tab.get_by_label("Choose its folder").set_input_files(tmp_path / "xsd")
        await tab.get_by_label("Which root element describes the result?").select_option("Credit")
        await check_accessibility(tab)
        await take_screenshots(tab, "workbench-schema")
        await press(tab, "Use it")
        await expect(tab.locator("#faults")).to_contain_text("Credit.No")
        await tab.locator("#sample-file").set_input_files(tmp_path / "invoice.xml")
        await expect(tab.get_by_label("Text of the map")).to_have_value(re.compile('read = "xml"'))
        await tab.locator("#sample-file").set_input_files(tmp_path / "sender.xsd")
        await expect(tab.get_by_label("Text of the map")).to_have_value(re.compile('"xml", shape = "sender@1"'))
        await press(tab, "Save")
        await expect(tab.locator("#message")).to_contain_text("Saved routes.toml")
    assert 'name = "{message.id}.xml"\naccepts = "erp@1"\n' in (project / "routes.toml").read_text()
    assert (project / "contracts/erp/common/no.xsd").is_file()
