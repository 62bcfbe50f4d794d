"""The source `imap` against Dovecot."""

import asyncio
import re
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from esb_plugins.adapters.mail import IMAP_SOURCE
from esb_plugins.adapters.mail.mailbox import Mailbox
from msgspec.structs import replace
from support.mails import mail_with, zip_with
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.servers.dovecot import PASSWORD, Dovecot, dovecot
from support.waiting import until

from esb import Busy, OptionError, Rejected, Unauthorized, Unavailable
from esb.testing.harness import open_harness


@pytest.fixture(scope="module")
def imap_server() -> Iterator[Dovecot]:
    with dovecot() as started:
        yield started


@pytest.fixture(scope="module")
def hosted_server() -> Iterator[Dovecot]:
    """A server without MOVE, whose folders all lie below `INBOX.`."""
    namespace = "namespace inbox {\n inbox = yes\n prefix = INBOX.\n separator = .\n}"
    with dovecot(f"imap_capability = IMAP4rev1 NAMESPACE UIDPLUS\n{namespace}") as started:
        yield started


def prepared(imap_server: Dovecot, user: str, password: str = PASSWORD, **given: Any) -> tuple[Any, Any]:
    options = {"imap": f"imap://127.0.0.1:{imap_server.port}", "user": user, "password": "secret:mail"} | given
    return options_of(IMAP_SOURCE, **options), make_context(FakeServices(secrets={"mail": password}))


async def one_round(imap_server: Dovecot, user: str, accept: FakeAccept, **given: Any) -> tuple[str, str]:
    """Runs a new source until it has read the folder once. Returns its health."""
    options, context = prepared(imap_server, user, **given)
    async with IMAP_SOURCE.open(options, context) as source, running(source, accept) as task:
        await until(lambda: task.done() or (context.services.healths and not context.services.open_connections))
    return context.services.healths[0][1:]


@pytest.mark.parametrize(("after", "inbox", "done"), [("move", 0, 1), ("mark", 1, 0), ("delete", 0, 0)])
async def test_a_mail_is_put_away_only_when_all_of_it_is_stored(
    imap_server: Dovecot, after: str, inbox: int, done: int
) -> None:
    user, accept = imap_server.new_user(), FakeAccept([None, Busy("the disk is full")])
    imap_server.put(user, mail_with({"a.csv": b"1", "logo.png": b"2", "b.csv": b"3"}), flags="\\Seen")
    options = {"after": after, "match": "*.csv"}
    assert await one_round(imap_server, user, accept, **options) == ("degraded", "mail 1 stays: the disk is full")
    assert imap_server.mails(user, search="UNDELETED UNKEYWORD esb-done") == 1
    for _ in range(2):
        assert await one_round(imap_server, user, accept, **options) == ("up", "")
    assert [item.body for item in accept.taken] == [b"1", b"1", b"3"]
    first, again, other = (item.incoming.source_id for item in accept.taken)
    assert first == again != other
    assert (imap_server.mails(user), imap_server.mails(user, "esb-done")) == (inbox, done)


async def test_a_source_that_ends_before_the_commit_leaves_the_mail_unread(imap_server: Dovecot) -> None:
    user, accept = imap_server.new_user(), FakeAccept()
    accept.hold = asyncio.Event()
    imap_server.put(user, mail_with({"a.csv": b"1"}))
    async with IMAP_SOURCE.open(*prepared(imap_server, user)) as source, running(source, accept):
        await accept.arrived.wait()
    assert imap_server.mails(user, search="UNSEEN UNDELETED") == 1


async def test_bad_mails_are_set_aside_and_shown_and_hold_up_nothing(imap_server: Dovecot) -> None:
    user, accept = imap_server.new_user(), FakeAccept()
    good = mail_with({"a.csv": b"good"})
    imap_server.put(user, mail_with({"a.csv": b"1" * 9000}), good[:-30], mail_with({"a.pdf": b"1"}), good)
    options = {"match": "*.csv", "max_body": "5kB", "bad": "Prüfen & Co"}
    state, reason = await one_round(imap_server, user, accept, **options)
    assert state == "degraded" and reason.endswith("an attachment *.csv is expected, and the mail has only a.pdf")
    assert [item.body for item in accept.taken] == [b"good"]
    assert (imap_server.mails(user), imap_server.mails(user, '"Pr&APw-fen &- Co"')) == (0, 3)
    assert await one_round(imap_server, user, accept, **options) == (
        "degraded",
        'bad mails in the folder "Prüfen & Co": 3',
    )


async def test_a_mail_that_cannot_be_moved_is_named_and_holds_up_nothing(imap_server: Dovecot) -> None:
    user, accept = imap_server.new_user(), FakeAccept()
    imap_server.put(user, mail_with(), mail_with({"a.csv": b"1"}), mail_with(subject="Holiday"))
    state, reason = await one_round(imap_server, user, accept, bad="no/such/name", search="NOT SUBJECT Holiday")
    assert state == "degraded" and reason.startswith("mail 1 stays: M200") and "mail 3" not in reason
    assert (len(accept.taken), imap_server.mails(user)) == (1, 2)


async def test_a_mail_at_which_the_connection_ends_holds_up_nothing(imap_server: Dovecot, monkeypatch: Any) -> None:
    user, accept, fetch = imap_server.new_user(), FakeAccept(), Mailbox.fetch
    imap_server.put(user, *(mail_with({"a.csv": b"%d" % uid}) for uid in (1, 2, 3, 4)))

    def hang_up_at_some(mailbox: Mailbox, uids: list[int]) -> Any:
        if {1, 3} & set(uids):
            mailbox.interrupt()
        return fetch(mailbox, uids)

    monkeypatch.setattr(Mailbox, "fetch", hang_up_at_some)
    options, context = prepared(imap_server, user)
    async with IMAP_SOURCE.open(options, replace(context, every=0.01)) as source, running(source, accept):
        await until(lambda: len(accept.taken) == 2)
    assert [item.body for item in accept.taken] == [b"2", b"4"]
    assert context.services.healths[1][2].endswith("(mail 1)")


def test_a_mailbox_that_is_closed_while_it_connects_leaves_no_socket(imap_server: Dovecot, monkeypatch: Any) -> None:
    mailbox = Mailbox(*prepared(imap_server, imap_server.new_user()))
    sockets = []

    def connect_late(*arguments: Any) -> socket.socket:
        mailbox.interrupt()
        mailbox.close()
        sockets.append(connect(*arguments))
        return sockets[0]

    def duplicate(wire: socket.socket) -> socket.socket:
        sockets.append(dup(wire))
        return sockets[-1]

    connect = socket.create_connection
    dup = socket.socket.dup
    monkeypatch.setattr(socket, "create_connection", connect_late)
    monkeypatch.setattr(socket.socket, "dup", duplicate)
    with pytest.raises(Unavailable):
        mailbox.open()
    assert [wire.fileno() for wire in sockets] == [-1, -1]


async def test_a_route_quarantines_one_attachment_and_delivers_the_other(
    imap_server: Dovecot, monkeypatch: Any
) -> None:
    user = imap_server.new_user()
    imap_server.put(user, mail_with({"a.json": b"wrong", "b.json": b'{"id": 1}'}))
    monkeypatch.setenv("MAIL_PASSWORD", PASSWORD)
    config = IMAP_SOURCE.example.replace("imaps://mail.example.org", f"imap://127.0.0.1:{imap_server.port}")
    config = config.replace('"orders"', f'"{user}"').replace(".csv", ".json") + 'do = [{ read = "json" }]'
    async with open_harness(config, sources=True) as bus:
        await until(lambda: asyncio.to_thread(imap_server.mails, user, "esb-done"), pause=0.05)
        await bus.settled()
        assert bus.targets["out"].bodies == [b'{"id": 1}']
        rows = await bus.bus.store.read(lambda db: db.execute("SELECT state FROM message").fetchall())
    assert [row[0] for row in rows].count("quarantined") == 1


async def test_the_same_uid_in_a_folder_that_was_made_again_is_another_mail(imap_server: Dovecot) -> None:
    user, accept, mail = imap_server.new_user(), FakeAccept(), mail_with({"a.csv": b"1"})
    for _ in range(2):
        with imap_server.client(user) as client:
            client.delete("orders")
            client.create("orders")
            client.append("orders", "", "", mail)
        await one_round(imap_server, user, accept, imap=f"imap://127.0.0.1:{imap_server.port}/orders")
    first, second = (item.incoming for item in accept.taken)
    assert first.about["uid"] == second.about["uid"] and first.source_id != second.source_id


@pytest.mark.dovecot
async def test_an_old_server_loses_no_mail_that_another_program_has_flagged_as_deleted() -> None:
    with dovecot("imap_capability = IMAP4rev1") as old:
        user, accept = old.new_user(), FakeAccept()
        old.put(user, mail_with({"a.csv": b"1"}), flags="\\Deleted")
        old.put(user, mail_with({"a.csv": b"2"}))
        for _ in range(2):
            assert await one_round(old, user, accept) == ("up", "")
        assert (len(accept.taken), old.mails(user, search="DELETED"), old.mails(user, "esb-done")) == (1, 2, 1)


async def test_the_login_goes_over_tls_to_a_trusted_server_only(imap_server: Dovecot) -> None:
    user, probe = imap_server.new_user(), IMAP_SOURCE.probe
    for url in (f"imap://127.0.0.1:{imap_server.port}", f"imaps://127.0.0.1:{imap_server.tls_port}"):
        assert (await probe(*prepared(imap_server, user, imap=url, tls={"ca": str(imap_server.ca)}))).endswith(
            '"INBOX": 0'
        )
        with pytest.raises(Unavailable, match="is not trusted"):
            await probe(
                *prepared(imap_server, user, imap=url, tls={"ca": str(imap_server.ca), "server_name": "other.test"})
            )
    with pytest.raises(Unauthorized, match="does not accept the login"):
        await probe(*prepared(imap_server, user, "wrong"))


@pytest.mark.parametrize(
    ("given", "output"),
    [({"done": "inbox"}, "of its own"), ({"flag": "seen"}, "no effect"), ({"search": "ALL\r\nx"}, "one line")],
)
def test_wrong_options_are_named(given: dict[str, Any], output: str) -> None:
    with pytest.raises(OptionError, match=output):
        options_of(IMAP_SOURCE, imap="imaps://host", user="u", password="secret:p", **given).check()


@pytest.mark.dovecot
@pytest.mark.parametrize("prefix", ["", "INBOX.", "INBOX/"])
async def test_folders_are_found_and_made_below_the_prefix_of_the_server(hosted_server: Dovecot, prefix: str) -> None:
    user, accept = hosted_server.new_user(), FakeAccept()
    with hosted_server.client(user) as client:
        client.create("INBOX.orders")
        for mail in (mail_with({"a.csv": b"1"}), mail_with()):
            client.append("INBOX.orders", "", "", mail)
    url = f"imap://127.0.0.1:{hosted_server.port}/{prefix}orders"
    _, reason = await one_round(hosted_server, user, accept, imap=url, done=f"{prefix}done/2026")
    assert reason.startswith('bad mails in the folder "esb-bad": 1')
    assert [hosted_server.mails(user, f"INBOX.{name}") for name in ("orders", "done.2026", "esb-bad")] == [0, 1, 1]


@pytest.mark.dovecot
async def test_two_names_of_one_folder_are_refused(hosted_server: Dovecot) -> None:
    url = f"imap://127.0.0.1:{hosted_server.port}/INBOX.orders"
    with pytest.raises(Rejected, match="folders of their own"):
        await IMAP_SOURCE.probe(*prepared(hosted_server, "u99", imap=url, done="orders"))


@pytest.mark.dovecot
@pytest.mark.parametrize(("after", "name"), [("delete", "a.csv"), ("move", "a.csv"), ("move", "bad.pdf")])
async def test_a_deletion_that_broke_off_is_finished_after_a_restart_and_no_other_one(
    hosted_server: Dovecot, monkeypatch: Any, after: str, name: str
) -> None:
    user, accept, set_flag = hosted_server.new_user(), FakeAccept(), Mailbox._set_flag
    hosted_server.put(user, mail_with({"of-a-person.csv": b"1"}), flags="\\Deleted")
    hosted_server.put(user, mail_with({name: b"2"}))
    monkeypatch.setattr(Mailbox, "_set_flag", lambda mailbox, *given: (set_flag(mailbox, *given), mailbox.interrupt()))
    options, context = prepared(hosted_server, user, after=after, match="*.csv")
    for left in (2, 1):
        context.services.healths.clear()
        async with IMAP_SOURCE.open(options, context) as source, running(source, accept):
            await until(lambda: context.services.healths and not context.services.open_connections)
        assert hosted_server.mails(user, search="DELETED") == left
    assert hosted_server.mails(user, search="UID 1") == 1 and len(accept.taken) == name.endswith("csv")


async def test_an_archive_is_unpacked_and_a_damaged_one_makes_its_mail_bad(imap_server: Dovecot) -> None:
    user, accept, archive = imap_server.new_user(), FakeAccept(), zip_with({"a.csv": b"1", "b.txt": b"2"})
    imap_server.put(user, mail_with({"day.zip": archive[:-9], "c.zip": archive}), mail_with({"day.zip": archive}))
    _, reason = await one_round(imap_server, user, accept, unpack=True, match="*.zip")
    assert "M296" in reason and [item.body for item in accept.taken] == [b"1", b"2"]
    assert len({item.incoming.source_id for item in accept.taken}) == 2
    assert (imap_server.mails(user, "esb-bad"), imap_server.mails(user, "esb-done")) == (1, 1)


@pytest.mark.parametrize(
    ("asked", "understood"), [(" RFC822.SIZE", ""), (r"(?<=\.)\d+>", "50>")], ids=["no size", "short pieces"]
)
async def test_a_mail_is_read_to_its_end_whatever_the_server_gives_at_first(
    imap_server: Dovecot, monkeypatch: Any, asked: str, understood: str
) -> None:
    user, accept, call = imap_server.new_user(), FakeAccept(), Mailbox._call
    imap_server.put(user, mail := b"Subject: Order\r\n\r\n" + b"B-2,1299.00\r\n" * 10)

    def call_otherwise(mailbox: Mailbox, *words: str, **more: Any) -> Any:
        return call(mailbox, *(re.sub(asked, understood, word) for word in words), **more)

    monkeypatch.setattr(Mailbox, "_call", call_otherwise)
    assert await one_round(imap_server, user, accept, take="mail") == ("up", "")
    assert [item.body for item in accept.taken] == [mail]


async def test_a_mail_that_the_server_gives_as_empty_is_not_deleted(imap_server: Dovecot, monkeypatch: Any) -> None:
    user, accept, call = imap_server.new_user(), FakeAccept(), Mailbox._call
    imap_server.put(user, mail_with({"a.csv": b"1"}))

    def without_content(*given: Any, **more: int) -> Any:
        return [(item[0], b"") if isinstance(item, tuple) else item for item in call(*given, **more)]

    monkeypatch.setattr(Mailbox, "_call", without_content)
    health = await one_round(imap_server, user, accept, take="mail", after="delete")
    assert health == ("degraded", "mail 1 stays: the server gave no content")
    assert (len(accept.taken), imap_server.mails(user)) == (0, 1)
