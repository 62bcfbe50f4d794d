"""OAuth 2 with providers as they are: refresh tokens for one use, and token endpoints behind proxies."""

import asyncio
import gc
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.http.client import ClientSettings, post_form
from esb_plugins.adapters.http.target import TARGET
from support.certificates import Authority
from support.http_peer import answer, peer
from support.logins import opened_target, order, write_login
from support.plugin_context import FakeServices, make_context, options_of
from support.ports import free_port

from esb import Auth, Delivery, MaybeSent, Tls, Unauthorized, Unavailable, access_token
from esb.auth.auths import finish_auth, for_component, open_auth
from esb.clock import VirtualClock
from esb.config.specs.access import AuthSpec

TOKEN = answer(200, '{"access_token":"t"}')


class Provider:
    """Takes each refresh token once, and gives the next one."""

    def __init__(self, **fields: Any) -> None:
        self.valid = "refresh-0"
        self.fields = fields
        self.asked: list[tuple[Mapping[str, str], Mapping[str, str]]] = []
        self.was_asked, self.may_answer = asyncio.Event(), asyncio.Event()
        self.may_answer.set()

    async def __call__(self, url: str, form: Mapping[str, str], headers: Mapping[str, str], /) -> tuple[int, bytes]:
        self.asked.append((form, headers))
        if form["refresh_token"] != self.valid:
            return 400, json.dumps({"error": "invalid_grant", "error_description": form["refresh_token"]}).encode()
        fields = {"access_token": f"a{len(self.asked)}", "refresh_token": f"refresh-{len(self.asked)}", **self.fields}
        self.valid = fields["refresh_token"] or self.valid
        self.was_asked.set()
        await self.may_answer.wait()
        return 200, json.dumps(fields).encode()


def login(
    data: Path,
    post: Any = None,
    first: str = "refresh-0",
    now: float = 0.0,
    clock: VirtualClock | None = None,
    **fields: Any,
) -> Auth:
    fields = {"value": "https://login/token", "secret": "secret:key", "refresh_token": "secret:first", **fields}
    clock = clock or VirtualClock()
    clock.advance(now)
    spec = AuthSpec(name="erp", place=(), kind="oauth2", id="esb", **fields)
    return open_auth(spec, FakeServices(secrets={"key": "k", "first": first}), post, data=data, clock=clock)


async def token_of(auth: Auth) -> str:
    return (await auth.headers())["Authorization"].removeprefix("Bearer ")


def answering(*responses: tuple[int, bytes] | Exception) -> Any:
    async def post(url: str, form: Mapping[str, str], headers: Mapping[str, str], /) -> tuple[int, bytes]:
        asked.append((dict(form), dict(headers)))
        if isinstance(response := responses[len(asked) - 1], Exception):
            raise response
        return response

    asked: list[Any] = []
    post.asked = asked  # type: ignore[attr-defined]
    return post


async def test_a_rotated_refresh_token_survives_a_restart_in_a_private_file(tmp_path: Path) -> None:
    provider = Provider()
    assert [await token_of(login(tmp_path, provider, now=now)) for now in (0, 1000, 2000)] == ["a1", "a2", "a3"]
    assert provider.asked[2][0] == {"grant_type": "refresh_token", "refresh_token": "refresh-2"}
    assert {file.stat().st_mode & 0o077 for file in tmp_path.rglob("*")} == {0}


async def test_a_refresh_token_that_is_not_replaced_is_used_again(tmp_path: Path) -> None:
    provider = Provider(refresh_token=None)
    assert [await token_of(login(tmp_path, provider, now=now)) for now in (0, 1000)] == ["a1", "a2"]


async def test_workers_ask_once_and_share_the_token_until_it_is_refused(tmp_path: Path) -> None:
    provider = Provider()
    workers = [login(tmp_path / "workers" / str(number), provider) for number in (1, 2, 3)]
    assert await asyncio.gather(*map(token_of, workers * 2)) == ["a1"] * 6
    for worker in workers:
        worker.invalidate_token()
    assert await asyncio.gather(*map(token_of, workers)) == ["a2"] * 3


async def test_two_scopes_of_one_refresh_token_get_a_token_each(tmp_path: Path) -> None:
    provider = Provider()
    assert [await token_of(login(tmp_path, provider, scope=scope)) for scope in ("imap", "smtp")] == ["a1", "a2"]


async def test_the_new_refresh_token_is_saved_when_the_caller_has_given_up(tmp_path: Path) -> None:
    provider = Provider()
    provider.may_answer.clear()
    auth = login(tmp_path, provider)
    caller = asyncio.create_task(auth.headers())
    await provider.was_asked.wait()
    caller.cancel()
    provider.may_answer.set()
    await finish_auth(auth)
    assert await token_of(login(tmp_path, provider, now=1000)) == "a2"


async def test_the_new_refresh_token_is_saved_when_the_rest_of_the_response_is_wrong(tmp_path: Path) -> None:
    provider = Provider(expires_in="soon")
    with pytest.raises(Unavailable):
        await login(tmp_path, provider).headers()
    provider.fields = {}
    assert await token_of(login(tmp_path, provider)) == "a2"


async def test_a_refresh_token_that_cannot_be_saved_is_an_error_and_is_saved_later(tmp_path: Path) -> None:
    provider = Provider()
    clock = VirtualClock()
    auth = login(tmp_path, provider, clock=clock)
    await auth.headers()
    obstacle = next(tmp_path.rglob("*.json")).with_suffix(".part")
    obstacle.mkdir()
    auth.invalidate_token()
    with pytest.raises(Unavailable, match="cannot be kept") as caught:
        await auth.headers()
    obstacle.rmdir()
    clock.advance(1)
    assert (caught.value.code, await token_of(auth)) == ("D880", "a2")
    assert await token_of(login(tmp_path, provider, now=1000)) == "a3"


async def test_a_revoked_grant_is_named_without_its_token_and_a_new_secret_begins_anew(tmp_path: Path) -> None:
    provider = Provider()
    await login(tmp_path, provider).headers()
    provider.valid = "granted-again"
    with pytest.raises(Unauthorized, match="400: invalid_grant") as caught:
        await login(tmp_path, provider, now=1000).headers()
    assert b"refresh-1" not in caught.value.evidence
    assert await token_of(login(tmp_path, provider, "granted-again", now=1000)) == "a3"


async def test_after_a_lost_response_the_same_refresh_token_is_sent_again(tmp_path: Path) -> None:
    post = answering(MaybeSent("no response"), (200, b'{"access_token":"t"}'))
    clock = VirtualClock()
    auth = login(tmp_path, post, clock=clock)
    with pytest.raises(Unavailable):
        await auth.headers()
    clock.advance(1)
    assert await token_of(auth) == "t"
    assert post.asked[0] == post.asked[1]


async def test_a_client_without_a_secret_names_itself_in_the_form(tmp_path: Path) -> None:
    provider = Provider()
    await login(tmp_path, provider, secret=None).headers()
    assert provider.asked == [({"grant_type": "refresh_token", "refresh_token": "refresh-0", "client_id": "esb"}, {})]


async def test_the_secret_moves_to_the_form_for_a_provider_that_wants_it_there(tmp_path: Path) -> None:
    good = (200, b'{"access_token":"t"}')
    post = answering((400, b'{"error":"invalid_request","error_description":"client_id is missing"}'), good, good)
    auth = login(tmp_path, post, refresh_token=None)
    await auth.headers()
    auth.invalidate_token()
    await auth.headers()
    in_form = ({"grant_type": "client_credentials", "client_id": "esb", "client_secret": "k"}, {})
    assert post.asked == [({"grant_type": "client_credentials"}, {"Authorization": "Basic ZXNiOms="}), in_form, in_form]


@pytest.mark.parametrize(
    ("status", "name", "kind"),
    [(200, "bad_refresh_token", Unauthorized), (400, "temporarily_unavailable", Unavailable)],
)
async def test_the_error_of_a_response_counts_before_its_status(
    tmp_path: Path, status: int, name: str, kind: Any
) -> None:
    with pytest.raises(kind, match=name):
        await login(tmp_path, answering((status, json.dumps({"error": name}).encode()))).headers()


async def test_a_refusal_does_not_repeat_the_login_of_the_client(tmp_path: Path) -> None:
    with pytest.raises(Unauthorized) as caught:
        await login(tmp_path, answering((403, rb'{"error": "no Basic ZXNiOms\u003d"}'))).headers()
    assert caught.value.evidence == b'{"error": "no Basic ***"}'


async def test_each_component_fetches_the_shared_token_with_its_own_client(tmp_path: Path) -> None:
    auth = login(tmp_path, refresh_token=None)
    first, second = for_component(auth), for_component(auth)
    assert first is not None
    assert second is not None
    first.set_token_client(answering((200, b'{"access_token":"t"}')))
    second.set_token_client(answering(Unavailable("not trusted")))
    assert [await token_of(first), await token_of(second)] == ["t", "t"]


@pytest.mark.slow
async def test_the_token_is_fetched_with_the_authority_of_the_component(tmp_path: Path) -> None:
    authority, services = Authority(tmp_path), FakeServices()
    async with peer(TOKEN, answer(201), TOKEN, tls=authority.issue("erp").server()) as there:
        auth = login(tmp_path, value=there.url("/token", "https"), refresh_token=None)
        context = make_context(services, "target.erp", auth=auth)
        options = options_of(TARGET, http=f"POST {there.url(scheme='https')}", ca=str(authority.cert))
        async with TARGET.open(options, context) as target:
            await target.deliver(Delivery(id="1.erp", message_id="1", route="r", target="erp", content=b"{}", size=2))
        assert there.seen[1].headers["authorization"] == "Bearer t"
        auth.invalidate_token()
        with pytest.raises(Unavailable, match="not trusted"):
            await access_token(context)
        assert await access_token(context, Tls(ca=str(authority.cert))) == "t"
    assert there.seen[2].body == b"grant_type=client_credentials"


async def test_the_token_endpoint_is_called_through_the_proxy_and_else_directly() -> None:
    async with peer(TOKEN, answer(403)) as proxy, peer(TOKEN, TOKEN) as there:
        for address in (proxy.url(""), proxy.url(""), f"http://127.0.0.1:{free_port()}"):
            assert (await post_form(there.url("/token"), {}, {}, settings=ClientSettings(proxy=address)))[0] == 200
    assert (len(proxy.seen), len(there.seen)) == (2, 2)


async def test_a_plugin_gets_no_token_of_a_redirect_or_of_another_kind_of_login(tmp_path: Path) -> None:
    async with peer(answer(302, location="/elsewhere")) as there:
        with pytest.raises(Unauthorized, match="302"):
            await access_token(make_context(FakeServices(), auth=login(tmp_path, value=there.url("/token"))))
    with pytest.raises(Unauthorized, match="oauth2 or bearer"):
        await access_token(make_context(FakeServices()))


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # http.client of Python 3.11 leaves a refused tunnel open
async def test_a_plugin_asks_for_its_token_through_the_proxy_of_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with peer(answer(403)) as proxy:
        monkeypatch.setenv("https_proxy", proxy.url(""))
        monkeypatch.setenv("no_proxy", "")
        auth = login(tmp_path, value=f"https://127.0.0.1:{(port := free_port())}/token")
        with pytest.raises(Unavailable, match="403"):
            await access_token(make_context(FakeServices(), auth=auth))
    gc.collect()
    assert proxy.seen[0].line.startswith(f"CONNECT 127.0.0.1:{port} ")


@pytest.mark.parametrize("error", [b"invalid_request", b"invalid_scope"])
async def test_a_scope_that_is_refused_at_a_refresh_is_left_out_from_then_on(tmp_path: Path, error: bytes) -> None:
    post = answering((400, b'{"error":"%s"}' % error), (200, b'{"access_token":"a"}'), (200, b'{"access_token":"b"}'))
    auth = login(tmp_path, post, scope="api")
    assert await token_of(auth) == "a"
    auth.invalidate_token()
    assert await token_of(auth) == "b"
    assert ["scope" in form for form, _ in post.asked] == [True, False, False]


async def test_another_refusal_keeps_the_scope_and_shows_its_description(tmp_path: Path) -> None:
    refusal = (400, b'{"error":"invalid_request","error_description":"refresh\\u002d0 is odd"}')
    post = answering(refusal, refusal, (200, b'{"access_token":"a"}'))
    auth = login(tmp_path, post, scope="api")
    with pytest.raises(Unauthorized, match=r"invalid_request \(\*\*\* is odd\)"):
        await auth.headers()
    await auth.headers()
    assert "scope" in post.asked[2][0]


@pytest.mark.slow
async def test_refused_renews_the_token_and_repeats_the_request_once(tmp_path: Path) -> None:
    tokens = [answer(200, json.dumps({"access_token": f"token-{number}"})) for number in (1, 2, 3)]
    expired = answer(200, '{"code": "7", "of": "token-3"}')
    async with peer(*tokens) as provider, peer(expired, answer(), expired, expired) as api:
        keys = f'oauth2 = "{provider.url()}"\nid = "esb"\nsecret = "secret:pw"\nrefused = "body.code == 7"'
        async with opened_target(write_login(tmp_path, keys, api.url())) as target:
            await target.deliver(order())
            with pytest.raises(Unauthorized, match="refused the token") as raised:
                await target.deliver(order())
    assert [seen.headers["authorization"][-1] for seen in api.seen] == ["1", "2", "2", "3"]
    assert b"token-3" not in raised.value.evidence
