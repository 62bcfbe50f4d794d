"""The source `imap` against a scripted server: one that confirms commands without effect, and a very large folder."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest
from esb_plugins.adapters.mail import IMAP_SOURCE
from support.mails import mail_with
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.waiting import until

from esb import serve_streams

ALL_FLAGS = "\\Deleted \\Seen \\*"


class Folder:
    """A folder whose server answers OK to everything, and does not carry out the commands in `ignored`."""

    def __init__(self, abilities: str, flags: str, ignored: Sequence[str] = (), count: int = 1) -> None:
        self.mail = mail_with({"a.csv": b"1"})
        self.uids = list(range(1_000_000, 1_000_000 + count))
        self.flagged: set[int] = set()
        self.ignored = ignored
        self.copies = 0
        self._abilities = abilities
        self._flags = flags

    async def play(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"* OK ready\r\n")
        while True:
            tag, *words = (await reader.readuntil()).decode().split()
            lines = [] if set(words[:2]) & set(self.ignored) else self._answer(words)
            writer.write("".join(f"* {line}\r\n" for line in lines).encode() + f"{tag} OK done\r\n".encode())

    def _answer(self, words: list[str]) -> list[str]:
        match words:
            case ["CAPABILITY"]:
                return [f"CAPABILITY IMAP4rev1 {self._abilities}"]
            case ["SELECT", _]:
                return [f"{len(self.uids)} EXISTS", "OK [UIDVALIDITY 1] .", f"OK [PERMANENTFLAGS ({self._flags})] ."]
            case ["UID", "SEARCH", *keys]:
                first, _, last = (keys[0] if ":" in keys[0] else "1:*").partition(":")
                searched = self.uids[int(first) - 1 : None if last == "*" else int(last)]
                found = [uid for uid in searched if (uid in self.flagged) == ("DELETED" in keys)]
                return [" ".join(["SEARCH", *map(str, found)])]
            case ["UID", "FETCH", uid, _, item]:
                size = len(self.mail)
                value = f"RFC822.SIZE {size}" if "SIZE" in item else f"BODY[]<0> {{{size}}}\r\n{self.mail.decode()}"
                return [f"1 FETCH (UID {uid} {value})"]
            case ["UID", "STORE", uid, *_]:
                self.flagged.add(int(uid))
            case ["UID", "COPY", *_]:
                self.copies += 1
            case ["UID", "MOVE", uid, _]:
                self.uids.remove(int(uid))
            case ["UID", "EXPUNGE", _]:
                self.uids = [uid for uid in self.uids if uid not in self.flagged]
        return []


@asynccontextmanager
async def connected(folder: Folder, **given: Any) -> AsyncIterator[tuple[Any, Any]]:
    tasks_before = asyncio.all_tasks()
    async with serve_streams(folder.play) as address:
        options = options_of(IMAP_SOURCE, imap=f"imap://{address}", user="u", password="secret:mail", **given)
        yield options, make_context(FakeServices(secrets={"mail": "x"}), every=0.005)
    # A poll that is still connecting in its thread needs the loop to close its socket.
    await until(lambda: asyncio.all_tasks() <= tasks_before)


@asynccontextmanager
async def reading(folder: Folder, **given: Any) -> AsyncIterator[list[tuple[str, str, str]]]:
    """Yields the health reports of a source after three polls."""
    async with (
        connected(folder, **given) as (options, context),
        IMAP_SOURCE.open(options, context) as source,
        running(source, FakeAccept()),
    ):
        await until(lambda: len(context.services.healths) >= 3)
        yield context.services.healths


@pytest.mark.parametrize(
    ("after", "flags"), [("delete", "\\Seen \\*"), ("move", "\\Seen \\*"), ("delete", ""), ("mark", "")]
)
async def test_a_missing_right_that_the_server_shows_is_named_before_anything_is_copied(after: str, flags: str) -> None:
    folder = Folder("UIDPLUS", flags, ignored=["STORE"])
    async with reading(folder, after=after) as healths:
        _, state, reason = healths[-1]
    assert (state, folder.copies) == ("down", 0)
    assert ("cannot keep the flag" if after == "mark" else "does not let this user delete mails") in reason


@pytest.mark.parametrize(
    ("after", "abilities", "ignored"),
    [
        ("delete", "UIDPLUS", "STORE"),
        ("delete", "UIDPLUS", "EXPUNGE"),
        ("delete", "", "STORE"),
        ("mark", "", "STORE"),
        ("move", "MOVE", "MOVE"),
        ("move", "UIDPLUS", "STORE"),
        ("move", "UIDPLUS", "EXPUNGE"),
    ],
)
async def test_a_command_without_effect_is_a_problem_until_it_works(after: str, abilities: str, ignored: str) -> None:
    folder = Folder(abilities, ALL_FLAGS, ignored=[ignored])
    async with reading(folder, after=after) as healths:
        for _, state, reason in healths[1:]:
            assert state == "degraded" and reason.startswith("mail 1000000 stays") and "Check the rights" in reason
        folder.ignored = ()
        await until(lambda: healths[-1][1] == "up")
    assert folder.copies == (after == "move" and abilities != "MOVE")


async def test_an_invalid_mail_that_cannot_be_deleted_is_not_copied_in_each_poll() -> None:
    folder = Folder("UIDPLUS", "\\Seen \\*", ignored=["STORE"])
    async with reading(folder, after="mark", match="*.pdf") as healths:
        assert "does not let this user delete mails" in healths[-1][2]
    assert folder.copies == 0


@pytest.mark.parametrize(("after", "abilities"), [("delete", "UIDPLUS"), ("mark", ""), ("move", "MOVE"), ("move", "")])
async def test_a_server_that_does_what_it_confirms_is_no_problem(after: str, abilities: str) -> None:
    async with reading(Folder(abilities, ALL_FLAGS), after=after) as healths:
        assert {state for _, state, _ in healths} == {"up"}


@pytest.mark.slow
async def test_all_mails_of_a_very_large_folder_are_found() -> None:
    async with connected(Folder("MOVE", ALL_FLAGS, count=170_000)) as (options, context):
        assert (await IMAP_SOURCE.probe(options, context)).endswith(": 170000")
