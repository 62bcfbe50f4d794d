"""A rollback takes back no revocation, and a plan names each login that goes to a new host."""

from collections.abc import Mapping
from pathlib import Path

import pytest
from support.page_bus import open_page_bus
from support.users import SECTIONS, bearer, limited_user, sign_in

from esb import ConfigError
from esb.admin.changes.applying import begin, reload, roll_back
from esb.admin.changes.kept_access import keep_access
from esb.admin.changes.new_routes import describe_moved_logins
from esb.config.loader import load
from esb.config.locations import read_last_good
from esb.config.model import Config
from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

REGISTRY = load_plugins()
PARTNERS = '[auth.partners]\nusers = { north = "secret:one", south = "secret:two" }\n'
SHOP = """[route.shop]
from = { http = "POST /shop", auth = "partners" }
to = ["erp"]
"""
CONFIG = f"""esb = 2
[bus]
egress = ["*.example.org"]
hide = ["a"]
admin = "127.0.0.1:1"
admin_key = "secret:one"
[defaults]
owner = "earlier"
[secrets]
one = "env:ONE"
two = "env:TWO"
hook = "env:HOOK"
[auth.erp]
bearer = "secret:one"
[target.erp]
http = "POST https://erp.example.org/in"
auth = "erp"
[map.prices]
price.each = "body.price"
last = "1"
[template.lab]
params.net = {{ about = "the network" }}
route = {{ from = {{ mllp = "127.0.0.1:2", allow = ["${{net}}"] }}, to = ["erp"] }}
[route.lab]
template = "lab"
with = {{ net = "127.0.0.0/8" }}
[route.hook]
from = [{{ http = "POST /open" }}, {{ http = "POST /hook", verify = {{ hmac = "secret:hook", header = "x-sig" }} }}]
to = ["erp"]
{PARTNERS}{SHOP}{SECTIONS["ada"]}{SECTIONS["otto"]}"""


def loaded(folder: Path, text: str = CONFIG, others: Mapping[str, str] = {}) -> Config:
    return load(folder / "routes.toml", REGISTRY, text_overrides={"routes.toml": text, **others})


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        (SECTIONS["ada"], "", "user.ada"),
        ("payloads = true", "payloads = false", "user.ada"),
        ("*.example", "erp.example", "bus.egress"),
        ('["a"]', '["a", "b"]', "bus.hide"),
        ('admin_key = "secret:one"', 'admin_key = "secret:two"', "bus.admin_key"),
        ("env:ONE", "env:NEW", "secrets.one"),
        (', south = "secret:two"', "", "auth.partners"),
        ('bearer = "secret:one"', 'bearer = "secret:two"', "auth.erp"),
        ('/open"', '/open", auth = "partners"', "route.hook.from.auth"),
        ("secret:hook", "secret:two", "route.hook.from.verify"),
    ],
    ids=lambda text: text[:20],
)
def test_a_change_of_access_stays_unless_it_is_named(tmp_path: Path, old: str, new: str, names: str) -> None:
    earlier, wanted = loaded(tmp_path), CONFIG.replace(old, new)
    running = loaded(tmp_path, wanted.replace("earlier", "later"))
    config, kept = keep_access(running, earlier, REGISTRY)
    assert (config.raw_values, kept) == (loaded(tmp_path, wanted).raw_values, names.split())
    assert config.maps == earlier.maps
    assert keep_access(running, earlier, REGISTRY, kept) == (earlier, [])


def test_a_removed_editor_of_a_table_stays_removed(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups/labs.csv").write_text("code\nA\n")
    text = CONFIG + '[lookup.labs]\ncsv = "labs.csv"\nkey = "code"\n'
    running = loaded(tmp_path, text)
    config, kept = keep_access(running, loaded(tmp_path, text + 'editors = ["otto"]\n'), REGISTRY)
    assert (config.raw_values, kept) == (running.raw_values, ["lookup.labs.editors"])


@pytest.mark.parametrize(
    ("text", "name"),
    [
        (CONFIG.replace(PARTNERS + SHOP, ""), "auth.partners"),
        (CONFIG.replace("/8", "/24"), "route.lab.from.allow"),
    ],
    ids=["removed callers", "parameter"],
)
def test_access_that_a_route_needs_comes_back_only_by_name(tmp_path: Path, text: str, name: str) -> None:
    running, earlier = loaded(tmp_path, text), loaded(tmp_path)
    with pytest.raises(ConfigError, match=f"(?s)S984.*{name}"):
        keep_access(running, earlier, REGISTRY)
    with pytest.raises(ConfigError, match="no earlier value of user.typo"):
        keep_access(running, earlier, REGISTRY, [name, "user.typo"])
    assert keep_access(running, earlier, REGISTRY, [name])[0] is earlier


def test_the_login_of_a_new_host_does_not_go_to_the_earlier_one(tmp_path: Path) -> None:
    text = CONFIG.replace("//erp", "//new").replace('auth = "erp"', 'auth = "new"\n[auth.new]\nbearer = "secret:two"')
    assert keep_access(loaded(tmp_path, text), loaded(tmp_path), REGISTRY)[1] == []


def test_users_of_includes_and_environments_stay_removed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    files = {"more/users.toml": SECTIONS["vera"], "routes.prod.toml": 'user.otto.role = "admin"' + SECTIONS["paula"]}
    later = CONFIG + SHOP.replace("shop", "new") + limited_user("nina", 'new = ["see"]')
    running = loaded(tmp_path, later, {"routes.prod.toml": ""})
    config, _ = keep_access(running, loaded(tmp_path, CONFIG, files), REGISTRY)
    roles = {name: user.role for name, user in config.users.items()}
    assert roles == {"ada": "admin", "otto": "operator", "nina": "editor"}


async def test_a_user_stays_out_after_two_rollbacks_and_a_start_until_the_page_names_it(tmp_path: Path) -> None:
    text, file = 'esb = 2\n[defaults]\nowner = "%s"\n' + SECTIONS["ada"], tmp_path / "routes.toml"
    async with open_page_bus(tmp_path, text % "first" + SECTIONS["otto"]) as page:
        bus, first = page.harness.bus, page.harness.bus.config.hash
        for later in (text % "second" + SECTIONS["otto"], text % "third"):
            file.write_text(later)
            await reload(bus)
        for owner in ("second", "first"):
            done = await (await page.client.post("/rollback", json={}, headers=bearer("ada"))).json()
            assert (done["kept"], bus.config.defaults.owner) == (["user.otto"], owner)
            assert (await page.client.get("/status", headers=bearer("otto"))).status == 401
        saved = read_last_good(file)
        assert load(file, bus.registry, text_overrides=saved.texts, snapshot_folder=saved.folder).hash == done["table"]
        csrf = await sign_in(page.client, "", "ada")
        assert 'value="user.otto"' in await page.text(f"/ui/config/rollback/{first}")
        await page.client.post(f"/ui/config/rollback/{first}", data={"csrf": csrf, "restore": "user.otto"})
        assert bus.config.hash == first and "restores user.otto" in await page.text("/history")


POLL = 'poll = "GET https://new.example.org/", every = "1m"'


@pytest.mark.parametrize(
    ("old", "new", "notes"),
    [
        ("org/in", "org/other", []),
        ("//erp", "//new", ["target erp sends the login erp"]),
        ('http = "POST /open"', f'{POLL}, auth = "erp"', ["sends the login erp"]),
        ('http = "POST /open"', f'{POLL}, headers.x-key = "secret:two"', ["sends the secret two"]),
        ("bearer =", 'oauth2 = "https://new.example.org/"\nid = "esb"\nsecret =', ["auth erp sends the secret one"]),
    ],
)
async def test_a_plan_warns_of_a_login_for_a_new_host(tmp_path: Path, old: str, new: str, notes: list[str]) -> None:
    before, after = loaded(tmp_path), loaded(tmp_path, CONFIG.replace(old, new))
    found = await describe_moved_logins((before, REGISTRY), (after, REGISTRY))
    assert [note["text"] for note in found] == [f"{text} to a new host: new.example.org:443" for text in notes]


ERP = """esb = 2
bus.egress = ["127.0.0.1:1", "127.0.0.1:2"]
defaults.owner = "a"
secrets.key = "file:old"
auth.erp.bearer = "secret:key"
target.erp = { http = "POST http://127.0.0.1:1/in", auth = "erp" }
route.r = { from = { memory = "r" }, to = ["erp"] }
"""
ROLLBACK = OperatorAction(what="rollback")


async def test_a_rollback_to_a_host_that_egress_has_lost_is_refused(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, ERP, {"old": "old-key"}) as page:
        await begin(page.harness.bus)
    later = ERP.replace(":1/in", ":2/in").replace('"127.0.0.1:1", ', "")
    async with open_page_bus(tmp_path, later) as page:
        await begin(page.harness.bus)
        with pytest.raises(ConfigError, match="E680"):
            await roll_back(page.harness.bus, "", ROLLBACK)


MQ = 'amqp = "amqp://mq.example.org", user = "esb", password = "secret:one"'
USES = '[target]\nmq = { KEYS, routing_key = "a" }\n[route.mq]\nfrom = [{ KEYS, queue = "b" }]\nto = ["mq"]\n'
FORMS = {
    "own": USES.replace("KEYS", MQ),
    "shared": USES.replace("KEYS", 'connection = "mq"') + f"[connection]\nmq = {{ {MQ} }}",
    "own password": USES.replace("KEYS", 'connection = "mq", password = "secret:one"')
    + f"[connection]\nmq = {{ {MQ} }}",
}


@pytest.mark.parametrize("before", FORMS)
@pytest.mark.parametrize("after", FORMS)
def test_a_new_password_stays_at_its_server_with_and_without_a_connection(
    tmp_path: Path, before: str, after: str
) -> None:
    earlier = loaded(tmp_path, CONFIG + FORMS[before])
    assert keep_access(loaded(tmp_path, CONFIG + FORMS[after]), earlier, REGISTRY) == (earlier, [])
    text = CONFIG + FORMS[after].replace("secret:one", "secret:two")
    assert keep_access(loaded(tmp_path, text.replace("//mq", "//new")), earlier, REGISTRY) == (earlier, [])
    running = loaded(tmp_path, text)
    config, kept = keep_access(running, earlier, REGISTRY)
    assert (config.routes, config.targets, config.connections) == (running.routes, running.targets, earlier.connections)
    assert keep_access(running, earlier, REGISTRY, kept) == (earlier, [])


async def test_a_plan_names_the_login_of_a_connection_only_with_a_new_host(tmp_path: Path) -> None:
    before, text = (loaded(tmp_path, CONFIG + FORMS["own"]), REGISTRY), CONFIG + FORMS["shared"]
    assert await describe_moved_logins(before, (loaded(tmp_path, text), REGISTRY)) == []
    notes = await describe_moved_logins(before, (loaded(tmp_path, text.replace("//mq", "//new")), REGISTRY))
    assert notes[0]["text"] == "target mq sends the secret one to a new host: new.example.org:5672"
