"""The name of the environment is on every page, and beside each button that applies a change."""

import re

import pytest
from lxml import html
from support.page_bus import open_page_bus
from support.paths import ROOT
from support.small_configs import HEAD
from support.users import USERS, sign_in

from esb.features.page.page_part import list_pages

CONFIG = f'{HEAD}[target.orders]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "in" }}\nto = "orders"\n{USERS}'
TAG = "span[@class='tag environment' and .='Environment prod']"


@pytest.mark.slow
async def test_every_page_names_the_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("ESB_ENV", "prod")
    paths = [re.sub(r"\{[^}]*\}", "orders", page.path) for page in list_pages() if page.method == "GET"]
    async with open_page_bus(tmp_path, CONFIG, {"routes.prod.toml": ""}) as bus:
        assert html.fromstring(await bus.text("/login")).xpath(f"//{TAG}")
        await sign_in(bus.client, "", "ada")
        for path in (*paths, "/ui/unknown"):
            text = await (await bus.client.get(path)).text()
            if "<!doctype html>" in text:  # not a download or a part of a page
                assert html.fromstring(text).xpath(f"//{TAG}"), path
        file = tmp_path / "routes.toml"
        file.write_text(file.read_text().replace('"erp"', '"crm"'))
        plan = html.fromstring(await bus.text("/ui/config/plan"))
        assert plan.xpath(f"//button[.='Apply']/following-sibling::{TAG}")


def test_each_button_that_applies_a_change_names_the_environment():
    lines = [line for file in ROOT.glob("esb/features/*/templates/*.html") for line in file.read_text().splitlines()]
    buttons = [line for line in lines if re.search(r'(ui\.action\(|<button).*(Apply|and apply|"Roll back")', line)]
    assert buttons
    assert [line for line in buttons if "applies=true" not in line and "environment_tag" not in line] == []
