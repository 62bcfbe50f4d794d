"""A good probe lets all uses of its login continue (R17)."""

from pathlib import Path

import pytest
from support.page_bus import open_page_bus
from support.shared_login import AUTH, NAMES, open_erp, pause_all, paused
from support.users import SECTIONS, bearer


@pytest.mark.parametrize(("path", "name"), [("/probe", "t0"), ("/probe", "erp"), ("/resume", "erp")])
@pytest.mark.soak(ci_step=3)
async def test_a_good_probe_or_the_resume_of_the_connection_resumes_all(tmp_path: Path, path: str, name: str) -> None:
    async with open_erp(tmp_path) as erp:
        text = erp.write_config(login='connection = "erp"').read_text().replace(erp.url, "")
        text += f'connection.erp = {{ http = "{erp.url}", {AUTH} }}\n' + SECTIONS["ada"]
        async with open_page_bus(tmp_path, text, {}, real=NAMES) as page:
            bus = page.harness.bus
            await pause_all(bus)
            await page.client.post("/probe", json={"target": name}, headers=bearer("ada"))
            assert paused(bus) == NAMES
            erp.token = "first-token"
            request = {"target": name} if path == "/probe" else {"scope": "connection", "name": name}
            await page.client.post(path, json=request, headers=bearer("ada"))
            assert not paused(bus)
