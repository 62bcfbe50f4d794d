"""Each channel gets a notification in its own form, and a failure names its cause without a secret."""

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.certificates import Authority
from support.http_peer import Close, Silence, answer, peer
from support.paths import ROOT
from support.ports import free_port
from support.small_configs import find_problems
from support.smtp_server import smtp_server

from esb.config.loader import load
from esb.config.model import Config
from esb.config.policies.alerts import CHANNEL_KINDS
from esb.features.alerts.channels import NotSent, send_notification
from esb.features.alerts.notification import describe_incident, describe_test, page_link
from esb.features.alerts.records import AlertFinding, AlertIncident, Event, PendingNotification
from esb.features.workers.supervisor import worker_config
from esb.plugin.registry import load_plugins
from esb.redaction import Secrets
from esb.testing.harness import write_config

REGISTRY = load_plugins()
CONFIG = """
esb = 2
[bus]
name = "plant"
{bus}
[secrets]
key = "file:key"
[target.erp]
memory = "erp"
owner = "erp@example.org"
[route.orders]
owner = "{owner}"
contact = "<!channel> Müller & Co\\r\\nBcc: x@example.org"
runbook = "https://wiki.example.org/orders"
from = {{ memory = "orders" }}
to = ["erp"]
[notify.ops]
{channel}
[alert.all]
{alert}
"""
FINDING = AlertFinding(
    alert="all", subject="target.erp", kind="down", title="Target erp fails", command="esb waiting --target erp",
    page="/ui/targets/erp", routes=("orders",),
)  # fmt: skip
LINK = "https://esb.example.org/ui/targets/erp"
HOOK, WATCH = 'webhook = "https://hooks.example.org"', 'notify = ["ops"]\n'
MAIL = 'smtp = "smtp://127.0.0.1:{}"\nfrom = "esb@example.org"\n'


def write(folder: Path, key: str = "s3cr3t-key", **parts: str) -> Path:
    usual = {
        "bus": 'page_url = "https://esb.example.org"', "owner": "Sales <sales@example.org>", "channel": HOOK,
        "alert": f"{WATCH}down = true",
    }  # fmt: skip
    return write_config(folder, CONFIG.format_map(usual | parts), {"key": f"{key}\n"})


def configure(folder: Path, channel: str, key: str = "s3cr3t-key") -> Config:
    return load(write(folder, key, channel=channel), REGISTRY)


async def send(config: Config, event: Event = "opened") -> None:
    incident = AlertIncident(id="abc", opened=0.0, revised=0.0, worst=FINDING, findings=(FINDING,))
    item = (
        describe_test("ops", config, 0)
        if event == "test"
        else describe_incident(incident, PendingNotification("ops", event, 0), config)
    )
    await send_notification(item, config.channels["ops"], Secrets(config.secrets, config.folder), config.folder, 0)


@pytest.mark.slow
async def test_a_webhook_gets_its_login_over_tls_with_its_own_authority(tmp_path: Path) -> None:
    async with peer(tls=Authority(tmp_path).issue("hook").server()) as hook:
        channel = f'webhook = "{hook.url(scheme="https")}"\nheaders = {{ Authorization = "secret:key" }}\n'
        with pytest.raises(NotSent, match="TLS failed"):
            await send(configure(tmp_path, channel))
        await send(configure(tmp_path, channel + 'ca = "ca.pem"'))
    (seen,) = hook.seen
    assert (seen.headers["authorization"], seen.headers["content-type"]) == ("s3cr3t-key", "application/json")
    page = (ROOT / "docs" / "tasks" / "alerts.md").read_text()
    assert list(json.loads(seen.body)) == list(json.loads(page.split("```json")[1].split("```")[0]))


async def test_a_chat_gets_text_in_which_no_name_becomes_markup(tmp_path: Path) -> None:
    async with peer() as hook:
        await send(configure(tmp_path, 'slack = "secret:key"', hook.url("/T0/B0")))
    text = json.loads(hook.seen[0].body)["text"]
    assert hook.seen[0].line.startswith("POST /T0/B0 ")
    assert text.startswith("[plant] OPENED: Target erp fails\n")
    assert "&lt;!channel&gt; Müller &amp; Co" in text
    assert f"Next: esb waiting --target erp\nPage: {LINK}" in text


async def test_a_proxy_gets_the_request_for_the_webhook(tmp_path: Path) -> None:
    async with peer() as hook, peer() as proxy:
        await send(configure(tmp_path, f'webhook = "{hook.url()}"\nproxy = "{proxy.url("")}"'))
    assert ([item.line for item in proxy.seen], hook.seen) == ([f"POST {hook.url()} HTTP/1.1"], [])


async def test_pagerduty_gets_trigger_and_resolve_with_one_key_and_a_test_leaves_nothing_open(tmp_path: Path) -> None:
    async with peer(*[answer(202)] * 4) as events:
        config = configure(tmp_path, f'pagerduty = "secret:key"\nurl = "{events.url("/v2/enqueue")}"')
        for event in ("opened", "resolved", "test"):
            await send(config, event)
    sent = [json.loads(item.body) for item in events.seen]
    assert [(item["event_action"], item["dedup_key"]) for item in sent] == [
        ("trigger", "plant/abc"), ("resolve", "plant/abc"), ("trigger", "plant/test-0"), ("resolve", "plant/test-0")
    ]  # fmt: skip
    assert {item["routing_key"] for item in sent} == {"s3cr3t-key"}
    payload = sent[0]["payload"]
    assert (payload["summary"], payload["source"], payload["severity"]) == (
        "[plant] Target erp fails",
        "plant",
        "critical",
    )
    assert [item["href"] for item in sent[0]["links"]] == [LINK, "https://wiki.example.org/orders"]


async def test_a_mail_goes_to_the_owners_after_starttls_and_login(tmp_path: Path) -> None:
    async with smtp_server(starttls=Authority(tmp_path).issue("mail").server(), password="s3cr3t-key") as box:
        channel = MAIL.format(box.port) + 'ca = "ca.pem"\nuser = "esb"\npassword = "secret:key"'
        await send(configure(tmp_path, channel))
        with pytest.raises(NotSent, match="refused the login with 535"):
            await send(configure(tmp_path, channel, "wrong"))
    (envelope,) = box.envelopes
    assert (envelope.rcpt_tos, envelope.has_login) == (["sales@example.org", "erp@example.org"], True)
    assert box.mail()["Subject"] == "[plant] OPENED: Target erp fails"
    assert all(text in box.mail().get_content() for text in ("Müller", "esb waiting --target erp", LINK, "wiki"))


@pytest.mark.parametrize("kind", CHANNEL_KINDS)
async def test_each_kind_of_channel_names_the_environment_outside_the_title(tmp_path: Path, kind: str) -> None:
    async with smtp_server() as box, peer(answer(200)) as server:
        url = server.url("/")
        channel, expected = {
            "webhook": (f'webhook = "{url}"', '"environment":"prod"'),
            "slack": ('slack = "secret:key"', "[plant] OPENED: Target erp fails"),
            "pagerduty": (f'pagerduty = "secret:key"\nurl = "{url}"', "[plant] Target erp fails"),
            "smtp": (MAIL.format(box.port) + "starttls = false", "[plant] OPENED: Target erp fails"),
        }[kind]
        await send(replace(configure(tmp_path, channel, key=url), environment="prod"))
    assert expected in (box.mail()["Subject"] if kind == "smtp" else server.seen[0].body.decode())
    text = box.mail().get_content() if kind == "smtp" else server.seen[0].body.decode()
    assert ("Environment: prod" if kind in ("smtp", "slack") else '"environment":"prod"') in text


async def test_a_mail_that_the_server_refuses_or_cannot_encrypt_is_not_sent(tmp_path: Path) -> None:
    async with smtp_server() as box:
        channel = MAIL.format(box.port) + 'to = ["ops@example.org"]\n'
        box.answers.append("451 later")
        with pytest.raises(NotSent, match="answered with 451"):
            await send(configure(tmp_path, channel))
        with pytest.raises(NotSent, match="offers no STARTTLS"):
            await send(configure(tmp_path, channel + "starttls = true"))
        await send(configure(tmp_path, channel))
    assert [item.rcpt_tos for item in box.envelopes] == [["ops@example.org"]]


@pytest.mark.parametrize(
    ("response", "url", "cause"),
    [
        pytest.param(answer(404, "no s3cr3t"), "{peer}/s3cr3t", "status 404", id="status"),
        pytest.param(Close(), "{peer}/s3cr3t", "the connection failed", id="closed"),
        pytest.param(b"s3cr3t\r\n\r\n", "{peer}/s3cr3t", "the connection failed", id="garbage"),
        pytest.param(Silence(), "{peer}/s3cr3t", "no response within 100ms", id="silent"),
        pytest.param(answer(), "http://127.0.0.1:{closed}/s3cr3t", "connection refused", id="refused"),
        pytest.param(answer(), "s3cr3t", "is not valid", id="no URL"),
        pytest.param(answer(), "", 'secret "key" is empty', id="empty"),
    ],
)
async def test_a_failure_names_its_cause_and_no_secret(tmp_path: Path, response: Any, url: str, cause: str) -> None:
    async with peer(response) as hook:
        channel = f'webhook = "secret:key"\ntimeout = "{"100ms" if isinstance(response, Silence) else "60s"}"'
        with pytest.raises(NotSent, match=cause) as raised:
            await send(configure(tmp_path, channel, url.format(peer=hook.url(""), closed=free_port())))
    assert "s3cr3t" not in str(raised.value)


@pytest.mark.parametrize(
    ("bus", "link"),
    [
        ('admin = "esb:9090"', "http://esb:9090/x"),
        ('admin = "0.0.0.0:9090"', ""),
        ('admin = "0.0.0.0:9090"\nadmin_hosts = ["esb.example.org"]', "http://esb.example.org:9090/x"),
        ('admin = "unix:admin.sock"', ""),
    ],
)
def test_the_link_follows_the_admin_address(tmp_path: Path, bus: str, link: str) -> None:
    config = load(write(tmp_path, bus=f'{bus}\nadmin_key = "secret:key"'), REGISTRY)
    assert page_link(config, "/x") == page_link(worker_config(config, 1, 2), "/x") == link


@pytest.mark.parametrize(
    ("parts", "message"),
    [
        ({"alert": WATCH}, "it watches nothing"),
        ({"alert": 'notify = "ops"\ndead = 1'}, 'write notify = ["ops"]'),
        ({"alert": WATCH + "daed = 1"}, 'did you mean "dead"'),
        ({"alert": WATCH + "dead = 0"}, '"dead" is wrong'),
        ({"alert": WATCH + "errors = 5"}, 'write "5%"'),
        ({"alert": WATCH + 'errors = "100%"'}, "below 100%"),
        ({"alert": WATCH + 'errors = "5%"\nover = "1s"'}, 'shorter than "every"'),
        ({"alert": WATCH + 'age = "0s"'}, "more than 0"),
        ({"alert": WATCH + 'dead = 1\nevery = "0s"'}, '"every"'),
        ({"alert": WATCH + 'dead = 1\nroutes = ["order"]'}, 'did you mean "orders"'),
        ({"alert": WATCH + 'dead = 1\ntargets = ["epr"]'}, 'no target named "epr"'),
        ({"alert": WATCH + 'silent = "1h"\ntargets = ["erp"]'}, "only targets are named"),
        ({"alert": WATCH + 'dead = 1\nwindow = "Mon-Fri"'}, '"window" has no effect'),
        ({"alert": WATCH + 'silent = "1h"\nwindow = "Mo-Fr"'}, "is not a time window"),
        ({"alert": WATCH + 'dead = 1\nescalate = { after = "1h", notify = ["ops"] }'}, "adds no channel"),
        ({"alert": WATCH + 'dead = 1\nescalate = { after = "1h", notify = ["boss"] }'}, 'named "boss"'),
        ({"alert": "dead = 1\nnotify = []"}, 'channel "ops" is never used'),
        ({"channel": ""}, "exactly one of"),
        ({"channel": HOOK + '\nslack = "secret:key"'}, "exactly one of"),
        ({"channel": 'webhook = "hooks.example.org"'}, "is not a URL"),
        ({"channel": 'webhook = "https://me:s3cr3t@hooks.example.org"'}, "contains a secret"),
        ({"channel": 'slack = "https://hooks.example.org/s3cr3t"'}, "E172"),
        ({"channel": 'pagerduty = "secret:kye"'}, 'no secret named "kye"'),
        ({"channel": HOOK + '\nto = ["a@example.org"]'}, '"to" has no effect with webhook'),
        ({"channel": HOOK + '\nowners = ["sales"]'}, 'no owner named "sales"'),
        ({"channel": 'smtp = "smtp://mail"'}, "needs one sender"),
        ({"channel": MAIL.format(25) + 'to = ["ops"]'}, "is not a mail address"),
        ({"channel": MAIL.format(25) + 'user = "esb"'}, "go together"),
        ({"channel": MAIL.format(25), "owner": "Sales"}, 'owner of route "orders" has no address'),
        ({"bus": 'page_url = "esb.example.org"'}, "is not a URL"),
    ],
)
def test_the_check_finds_a_mistake_with_its_place(tmp_path: Path, parts: dict[str, str], message: str) -> None:
    (problem,) = find_problems(write(tmp_path, **parts), REGISTRY)
    assert message in str(problem)
    assert problem.line
    assert "s3cr3t" not in str(problem)
