"""A form acts once, its text outlasts a session, and its refusal is a page with a way on."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from playwright.async_api import Browser, expect
from support.drawn_forms import open_person, sign_in_at, visit
from support.page_bus import PageBus, check_accessibility, open_page_bus, open_tab, take_screenshots
from support.page_steps import press, sign_in
from support.rejected_orders import CONFIG, call, list_held, reject
from support.users import PASSWORD

pytestmark = pytest.mark.slow


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, CONFIG) as opened:
        yield opened


@pytest.fixture
async def person(bus: PageBus) -> AsyncIterator[aiohttp.ClientSession]:
    async with open_person(bus.url, "ada") as session:
        yield session


async def test_a_repeat_gets_the_first_response_and_a_new_page_acts_again(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    form = (await visit(person, "/ui/config")).form("/ui/drafts")
    clicks = await asyncio.gather(form.send(), form.send())
    assert len({page.path for page in (*clicks, await form.send())}) == 1

    for _ in range(2):
        pause = (await visit(person, "/ui/targets/erp")).form("/pause")
        resume = (await pause.send(reason="a test")).form("/resume")
        await resume.send()
    assert "has acted once" in (await pause.send(reason="a test")).text
    assert [item["what"] for item in (await call(bus, "/actions"))["actions"]].count("pause") == 2


async def test_the_text_of_a_draft_outlasts_the_session(person: aiohttp.ClientSession) -> None:
    draft = await (await visit(person, "/ui/config")).form("/ui/drafts").send()
    form = draft.form(draft.path)
    person.cookie_jar.clear()
    back = await sign_in_at(await form.send(text=dict(form.fields)["text"] + "\n# typed"), "ada")
    assert (back.path, "# typed" in back.text) == (draft.path, True)
    assert "# typed" not in (await visit(person, draft.path)).text
    await back.form(draft.path).send()
    assert "# typed" in (await visit(person, draft.path)).text


async def test_a_kept_file_goes_only_to_its_own_user_and_stays_bound(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    name = await reject(bus, b"\x00\x01")
    address = f"/ui/held/dead/item/{name}"
    form = (await visit(person, address)).form("/upload")
    person.cookie_jar.clear()
    asked = await form.send(file=b"\x00mine", reason="typed by ada")
    assert "typed by ada" not in (await sign_in_at(asked, "paula")).html
    kept = (await sign_in_at(asked, "ada")).form("/upload")
    assert "The body is saved" in (await kept.send()).text
    refused = await kept.send(reason="once more")
    assert (refused.status, "once more" in refused.html) == (409, True)


async def test_a_tab_of_an_earlier_session_has_a_way_on_and_signs_out(person: aiohttp.ClientSession) -> None:
    old_tab = await visit(person, "/ui/targets/erp")
    await sign_in_at(await visit(person, "/login"), "ada")
    refused = await old_tab.form("/pause").send(reason="a test")
    assert (refused.status, "nothing was done yet" in refused.text) == (403, True)
    assert "is paused" in (await refused.form("/pause").send()).text
    await old_tab.form("/logout").send()
    assert (await visit(person, "/")).status == 401


async def test_a_refused_form_is_offered_again(bus: PageBus, person: aiohttp.ClientSession) -> None:
    await reject(bus)
    refused = await (await visit(person, "/ui/held")).form("/discard").send(reason="  ")
    assert (refused.status, "Discarding needs a reason." in refused.text) == (400, True)
    later = await reject(bus)
    await refused.form("/discard").send(reason="a test")
    assert await list_held(bus) == [later]


async def test_a_browser_gets_a_page_for_each_refusal_and_a_program_json(
    bus: PageBus, person: aiohttp.ClientSession
) -> None:
    for method, path, headers in (
        ("GET", "/nowhere", {}),
        ("POST", "/ui/nowhere", {}),
        ("POST", "/ui/targets/erp/now", {"Sec-Fetch-Site": "cross-site"}),
        ("GET", "/", {"Host": "other.test"}),
    ):
        for accepted, media in (("text/html", "text/html"), ("*/*", "application/problem+json")):
            async with person.request(method, path, headers={**headers, "Accept": accepted}) as response:
                assert (response.status >= 400, response.content_type) == (True, media), path


@pytest.mark.asyncio(loop_scope="module")
async def test_two_operators_and_an_ended_session_in_a_browser(browser: Browser, tmp_path: Path) -> None:
    async with (
        open_page_bus(tmp_path, CONFIG) as bus,
        open_tab(browser, bus.url) as ada,
        open_tab(browser, bus.url) as paula,
    ):
        await reject(bus)
        second = await reject(bus)
        await sign_in(ada, "/ui/held", "ada")
        await press(ada, "Discard")
        await ada.get_by_label("Reason to discard").fill("test orders")

        await sign_in(paula, f"/ui/held/dead/item/{second}", "paula")
        await paula.locator("#fix-text textarea").fill(json.dumps({"qty": 5}))
        await paula.context.clear_cookies()
        await paula.locator("#actions").get_by_role("button", name="Try again").click()
        await paula.get_by_label("User").fill("paula")
        await paula.get_by_label("Password or key").fill(PASSWORD)
        await press(paula, "Sign in")
        await expect(paula.locator("#kept textarea")).to_have_value('{"qty": 5}')
        await check_accessibility(paula)
        await take_screenshots(paula, "kept-form")
        await paula.locator("#kept").get_by_role("button", name="Try again").click()
        await expect(paula.get_by_role("heading", name="Try again")).to_be_visible()

        await ada.get_by_role("button", name="Discard all 2").dblclick()
        await expect(ada.locator("#notice")).to_contain_text("1 item discarded. 1 item was left alone")
        await take_screenshots(ada, "left-alone")
        assert await list_held(bus) == [second]
