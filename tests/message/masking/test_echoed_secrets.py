"""A secret that an answer repeats is hidden in each spelling, and the rest of the answer stays as it is."""

import base64
import html
import json
import logging
import re
from pathlib import Path
from urllib.parse import quote, quote_plus

import pytest
from esb_plugins.adapters.command.process import redact_stderr
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.source_client import _with_references
from esb_plugins.adapters.mail.oauth import TokenLogin
from support.api_bus import api_bus
from support.http_peer import answer, peer

from esb import SentSecrets, is_secret, quoted
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.admin.store import message_queries
from esb.auth.secret_texts import without_secrets
from esb.engine.delivery.sent_record import SentRecorder
from esb.features.cluster.rabbitmq.connect import Server
from esb.message.masking import Mask, mask
from esb.redaction import Secrets

KEY = "Qm9v+K3yMiddle/Zr8T2wLx9A=="
SPELLINGS = {
    "plain": str,
    "dotnet": lambda text: re.sub(r"\W", lambda found: f"\\u{ord(found[0]):04X}", text),
    "all letters": lambda text: "".join(f"\\u{ord(letter):04x}" for letter in text),
    "html": lambda text: re.sub(r"\W", lambda found: f"&#x{ord(found[0]):X};", text),
    "form": lambda text: re.sub("%..", lambda found: found[0].lower(), quote_plus(text)),
    "url in url": lambda text: quote(quote(text)),
    "json in json": lambda text: json.dumps(json.dumps(text)[1:-1])[1:-1],
    "json in html": lambda text: html.escape(json.dumps(text)[1:-1]),
}


def holders(secret, monkeypatch):
    monkeypatch.setenv("ESB_TEST_SECRET", secret)
    secrets, sent, recorder = Secrets({"key": "env:ESB_TEST_SECRET"}, Path()), SentSecrets(), SentRecorder()
    sent.add(secrets.read("secret:key"))
    recorder.prepare(None, secrets.known_values())
    return Mask(secrets=secrets), sent, recorder


@pytest.mark.parametrize("secret", [KEY, 'pä"ss & word"', "Pa%55word+1="])
@pytest.mark.parametrize("spelling", SPELLINGS)
def test_each_place_hides_each_spelling_and_nothing_beside_it(secret, spelling, monkeypatch):
    fields, sent, recorder = holders(secret, monkeypatch)
    wanted = '{"error": "k\\u003d***\\u0026p", "sent": "***"}'
    text = wanted.replace("***", SPELLINGS[spelling](secret))
    for hide in (fields.values, fields.text, sent.hide, recorder.without_secrets):
        assert hide(text) == wanted
    assert recorder.note(text) == wanted or spelling == "all letters"
    assert sent.are_in(text)
    assert redact_stderr(text.encode(), {"KEY": secret}) == wanted
    for charset in ("utf-8", "utf-16", "utf-16-be", "utf-32", "cp1252"):
        for hide in (sent.hide_in_content, recorder.answer):
            assert hide(text.encode(charset)) == wanted.encode(charset)
        assert without_secrets(text.encode(charset), [secret]) == wanted.encode()


def test_an_error_loses_a_secret_that_is_cut_or_in_base64(monkeypatch):
    fields, _, recorder = holders(KEY, monkeypatch)
    assert fields.values(quoted(f"no {KEY}", 24)) == '"no ***..."'
    assert recorder.note("200 Qm9v\\u002BK3yMiddle\\u00") == "200 ***\\u00"
    assert recorder.without_secrets("no " + base64.b64encode(f"ann:{KEY}".encode()).decode()) == "no ***"


def test_data_that_only_resembles_a_secret_goes_on_unchanged(monkeypatch):
    _, sent, _ = holders(KEY, monkeypatch)
    near = KEY.replace("+", "-")
    for data in (KEY.lower().encode(), KEY[:-1].encode(), b"\xff%41" + near.encode(), near.encode("utf-16") + b"\xd8"):
        assert sent.hide_in_content(data, is_data=True) == data


@pytest.mark.parametrize("spelling", ["dotnet", "form", "html"])
def test_the_link_to_a_next_page_keeps_the_reference_of_its_secret(spelling):
    sent, link = SentSecrets(), f"/p?key={SPELLINGS[spelling](KEY)}&page=2"
    sent.in_url["secret:key"] = quote(KEY)
    found = _with_references(Response(status=200, headers={"link": link}, body=link.encode()), sent, "/p")
    assert found.headers["link"] == found.body.decode() == "/p?key=secret:key&page=2"


@pytest.mark.slow
@pytest.mark.parametrize(("status", "charset"), [(200, "utf-8"), (200, "utf-16"), (400, "utf-8"), (400, "utf-16")])
async def test_the_key_of_a_login_is_neither_stored_nor_logged(tmp_path, monkeypatch, caplog, status, charset):
    monkeypatch.setenv("ESB_TEST_SECRET", KEY)
    caplog.set_level(logging.DEBUG)
    async with peer(answer(status, f'{{"seen": "{SPELLINGS["dotnet"](KEY)}"}}'.encode(charset))) as there:
        text = (
            '[secrets]\nkey = "env:ESB_TEST_SECRET"\n[auth.api]\nheader = "X-Key"\nsecret = "secret:key"\n'
            f'[target.api]\nhttp = "POST {there.url("/")}"\nauth = "api"\nid_header = "Idempotency-Key"\n'
            '[route.r]\nfrom = { http = "POST /in", reply = "200 after delivered" }\nto = ["api"]\n'
        )
        async with api_bus(tmp_path, text) as bus:
            reply = await bus.post()
            shown = (bus.stored() + repr(reply).encode() + caplog.text.encode()).replace(b"\0", b"")
    assert b'"seen": "***"' in shown and b"K3yMiddle" not in shown


@pytest.mark.parametrize(
    "name", ["client_secret", "clientSecret", "secret_key", "SecretAccessKey", "secret", "apiKey", "private_key"]
)
def test_the_usual_names_of_keys_are_hidden_and_refuse_no_configuration(name):
    assert Mask().body(f'{{"{name}": "Qx7made", "url": "/Qx7made"}}') == f'{{"{name}": "***", "url": "/***"}}'
    assert not is_secret(name)


@pytest.mark.parametrize("text", ['{"secretary": "Ann"}', "secret:erp has no key", 'secret "api-key": it is empty'])
def test_the_name_of_a_secret_is_no_field(text):
    assert mask(text) == text


@pytest.mark.slow
@pytest.mark.parametrize("last", ['{ set = { "body.n" = "int(body.got.seen)" } }', '{ write = "json" }'])
async def test_later_steps_show_no_key_that_a_success_repeats(tmp_path, monkeypatch, caplog, last):
    monkeypatch.setenv("ESB_TEST_SECRET", KEY)
    caplog.set_level(logging.INFO)
    async with peer(answer(200, json.dumps({"seen": KEY}).encode(), content_type="application/json")) as there:
        text = f"""[secrets]\nkey = "env:ESB_TEST_SECRET"\n[auth.api]\nheader = "X-Key"\nsecret = "secret:key"
[target.api]\nhttp = "GET {there.url("/")}"\nauth = "api"\n[target.out]\nfile = "."
[route.r]\nfrom = {{ http = "POST /in", reply = "200 after delivered" }}\nto = ["out"]
do = [{{ read = "json" }}, {{ ask = "api", into = "body.got" }}, {{ log = "{{body.got.seen}}" }}, {last}]
"""
        async with api_bus(tmp_path, text) as bus:
            reply = await bus.post()
            (message,) = await bus.bus.store.query(message_queries.messages)
            (show,) = [item.handler for item in list_endpoints() if item.path == "/messages/{id}"]
            journey = await show(create_control_bus(bus.bus), {"id": message.uid, "body": True})
    assert "***" in caplog.text and "***" in repr(journey)
    assert "K3yMiddle" not in repr((reply, message, journey, caplog.text))


def test_the_logins_of_brokers_and_mailboxes_hide_an_escaped_password():
    for hide in (Server([], 0, password=KEY).without_password, TokenLogin("XOAUTH2", b"user=ann", b"", KEY).redact):
        assert hide(f"no {quote(KEY)}") == "no ***"
    assert Server([], 0, password="").without_password("refused") == "refused"
