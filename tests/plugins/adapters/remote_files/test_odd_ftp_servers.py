"""The source and the target `ftp` against servers with listings and replies of their own."""

from datetime import UTC, datetime
from typing import Any

import pytest
from esb_plugins.adapters.remote_files import ftp_listing
from esb_plugins.adapters.remote_files.session import UNKNOWN_SIZE, Entry
from support.plugin_context import options_of
from support.remote_folders import COMPONENTS, delivery_of
from support.scripted_file_servers import FtpServer, Polled, opened_at

from esb import OptionError, Rejected

UNIX = "-rw-r--r-- 1 a b 3 Mar  4 10:15 A"
Z_OS = {"PWD": "257 \"'PARTNER.'\" is working directory.", "SIZE": "500 unknown", "MDTM": "500 unknown"}
DATA_SETS = "Volume Unit    Referred Ext Used Recfm Lrecl BlkSz Dsorg Dsname"


def z_os(files: dict[str, bytes]) -> FtpServer:
    line = "WRK001 3390   2026/03/04  1    1  FB      80 27920  PS  {}"
    return FtpServer(files, lambda: [DATA_SETS, *map(line.format, files)] if files else "550 No data sets found.", Z_OS)


async def read(peer: FtpServer) -> tuple[str, list[bytes]]:
    async with peer.serving() as server, Polled().reading(server, after="leave") as got:
        return await got.poll(), got.bodies


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reply", "health"),
    [
        ("550 No files found.", "up"),
        ("450 No files found", "up"),
        ("550 No members found.", "up"),
        ("550 %RMS-E-FNF, file not found", "up"),
        ("550 Permission denied", "down"),
        ("550 No files found or permission denied", "down"),
        ("550 No such file or directory", "down"),
        ("450 Try again later", "down"),
    ],
)
async def test_a_refused_listing_is_empty_only_when_the_reply_says_so(reply: str, health: str) -> None:
    assert (await read(FtpServer({}, lambda: reply)))[0].startswith(health)


async def test_a_listing_that_the_server_calls_failed_or_cut_is_reported() -> None:
    health, _ = await read(FtpServer({}, list, {"END": "226 Transfer done (but failed to open directory)."}))
    assert health.startswith("down")
    assert "failed to open directory" in health
    cut = "226-Output truncated to 1 matches\r\n226 1 matches total"
    health, bodies = await read(FtpServer({"A": b"one"}, lambda: [UNIX], {"END": cut}))
    assert ("is not listed completely" in health, "truncated" in health, bodies) == (True, True, [b"one"])


@pytest.mark.parametrize(
    "lines",
    [
        ["PARTNER            3 03/04/26 10:15:00 *STMF      A"],
        ["Directory DISK:[PARTNER]", "A;1", "      1/4   4-MAR-2026 10:15:00  [PARTNER]  (RWED,RWED,,)", "Total of 1 file"],
        ["A    101    3  4-Mar-26 10:15:00 255,255 NNNN"],
    ],
    ids=["IBM i", "OpenVMS", "unknown"],
)  # fmt: skip
async def test_a_file_is_read_whatever_the_style_of_the_listing(lines: list[str]) -> None:
    assert await read(FtpServer({"A": b"one"}, lambda: lines, {"END": "250 List completed."})) == ("up", [b"one"])


@pytest.mark.parametrize("replies", [{}, {"NLST": "500 unknown"}])
async def test_a_line_that_is_not_understood_is_named_and_stops_no_other_file(replies: dict[str, str]) -> None:
    health, bodies = await read(FtpServer({"A": b"one"}, lambda: ["?????????? ? ? ? ? ? B", UNIX], replies))
    assert health.endswith("unknown format: '?????????? ? ? ? ? ? B'")
    assert bodies == [b"one"]


def parsed(*lines: str) -> list[tuple[str, Any]]:
    entries, unknown = ftp_listing.parse_listing(lines, datetime(2027, 1, 5, tzinfo=UTC))
    assert unknown == []
    return [(item.name, "problem" if item.problem else "folder" if item.is_folder else item.size) for item in entries]


def test_each_object_of_ibm_i_is_a_file_a_folder_or_a_problem() -> None:
    assert parsed(
        "PARTNER           17 24.03.26 10:15:00 *STMF      a b.csv",
        "PARTNER         8192 03/04/26 10:15:00 *DIR       sub/",
        "QSYS           77824 03/04/26 10:15:00 *FILE      ORDERS.FILE",
        "QSYS                                   *MEM       ORDERS.FILE/DAY.MBR",
        "QSYS           40960 03/04/26 10:15:00 *MEM       DAY.MBR",
        "QSYS           40960 03/04/26 10:15:00 *PGM       RUN.PGM",
    ) == [
        ("a b.csv", 17), ("sub", "folder"), ("ORDERS.FILE", "folder"), ("DAY.MBR", UNKNOWN_SIZE), ("RUN.PGM", "problem"),
    ]  # fmt: skip


def test_each_data_set_and_member_of_z_os_is_a_file_a_folder_or_a_problem() -> None:
    assert parsed(
        DATA_SETS,
        "WRK001 3390   2026/03/04  1+++++  FB      80 27920  PS  HUGE.DATA",
        "WRK001 3390   2026/03/04  1   15  FB      80 27920  PO-E LIB",
        "Migrated                                                OLD",
        "                                                   VSAM KEYED",
        "Pseudo Directory                                        SUB",
    ) == [("HUGE.DATA", UNKNOWN_SIZE), ("LIB", "folder"), ("OLD", "problem"), ("KEYED", "problem"), ("SUB", "folder")]
    assert parsed(
        "Volume Referred   Ext      Used Recfm Lrecl BlkSz Dsorg Dsname", "WRK001 2026/03/04 1 1 FB 80 80 PS A"
    )
    assert parsed(
        " Name      Size     TTR   Alias-of AC --------- Attributes --------- Amode Rmode", "RUN  000F18 00000F  00 FO"
    ) == [("RUN", UNKNOWN_SIZE)]
    members = [" Name     VV.MM   Created       Changed      Size  Init   Mod   Id", "BARE"]
    members.append("DAY       01.03 2026/03/01 2026/03/04 10:15    11    11     0 PARTNER")
    changed = datetime(2026, 3, 4, 10, 15, tzinfo=UTC)
    expected = [Entry("BARE", UNKNOWN_SIZE), Entry("DAY", UNKNOWN_SIZE, changed.timestamp())]
    assert ftp_listing.parse_listing(members, changed) == (expected, [])


async def test_a_data_set_that_stays_is_a_message_for_each_change_of_its_content_also_after_a_restart() -> None:
    peer, got = z_os({}), Polled()
    async with peer.serving() as server:
        for contents in ((b"one", b"one", b"two", b"one"), (b"one", b"two")):
            async with got.reading(server, after="leave"):
                for peer.files["ORDERS"] in contents:
                    assert await got.poll() == "up"
    assert got.bodies == [b"one", b"two", b"one", b"two"]
    assert not [command for command in peer.commands if "/" in command]


async def test_a_data_set_that_comes_again_with_the_same_content_is_a_new_message() -> None:
    peer = z_os({})
    async with peer.serving("/'PROD.IN'") as server, Polled().reading(server, after="delete", rename=False) as got:
        for _ in range(2):
            peer.files["ORDERS"] = b"same"
            assert (await got.poll(), peer.files) == ("up", {})
    assert got.bodies == [b"same", b"same"]
    assert {"CWD 'PROD.IN'", "RETR ORDERS", "DELE ORDERS"} <= set(peer.commands)


async def test_a_host_gets_its_site_commands_and_text_with_the_line_ends_of_ftp() -> None:
    peer, given = z_os({}), {"ascii": True, "site": ["RECFM=FB", "LRECL=80"], "rename": False, "verify": False}
    async with peer.serving() as server, opened_at("target", server, **given) as target:
        await target.deliver(delivery_of("ORDERS", b"a\nb\r\nc\r"))
    assert peer.files == {"ORDERS": b"a\r\nb\r\nc\r"}
    assert {"SITE RECFM=FB", "SITE LRECL=80", "TYPE A", "STOR ORDERS"} <= set(peer.commands)
    assert "TYPE I" not in peer.commands


async def test_a_file_is_compared_before_it_is_deleted_also_where_size_is_forbidden() -> None:
    class Growing(Polled):
        async def __call__(self, message: Any, /) -> Any:
            peer.files["A"] = b"longer"
            return await super().__call__(message)

    line = "-rw-r--r-- 1 a b {} Mar  4 10:15 A"
    peer = FtpServer({"A": b"one"}, lambda: [line.format(len(peer.files["A"]))], {"SIZE": "550 Permission denied."})
    async with peer.serving() as server, Growing().reading(server, after="delete", rename=False) as got:
        assert "has changed since it was stored" in await got.poll()


@pytest.mark.parametrize(
    ("given", "words"),
    [({"site": "A\r\nDELE b"}, "one line"), ({"ascii": True}, "cannot be compared"), ({"legacy": True}, "no effect")],
)
def test_wrong_options_for_hosts_are_refused(given: dict[str, Any], words: str) -> None:
    component = COMPONENTS["target", "ftp"]
    with pytest.raises(OptionError, match=words):
        component.check(options_of(component, url="ftp://a@h/in", **given))


async def test_a_file_without_a_time_that_stays_is_read_again_when_only_its_content_changes() -> None:
    peer = FtpServer({}, lambda: ["A    101    3 NNNN"], {"MDTM": "500 unknown"})
    async with peer.serving() as server, Polled().reading(server, after="leave") as got:
        for peer.files["A"] in (b"one", b"one", b"two", b"two", b"three"):
            assert await got.poll() == "up"
    assert got.bodies == [b"one", b"two", b"three"]


@pytest.mark.parametrize(
    "reply", ["550 SIZE not supported in ASCII mode", "550 Use binary mode", "550 Not implemented"]
)
async def test_a_file_whose_size_is_refused_is_not_overwritten(reply: str) -> None:
    peer = FtpServer({"A": b"one"}, lambda: [UNIX], {"SIZE": reply})
    async with peer.serving() as server, opened_at("target", server, rename=False) as target:
        with pytest.raises(Rejected, match="already exists"):
            await target.deliver(delivery_of("A", b"two"))
    assert peer.files == {"A": b"one"}


async def test_a_file_that_can_be_read_only_once_is_stored_before_a_later_download_breaks_off() -> None:
    lines = {"A": UNIX, "B": UNIX.replace(" A", " B")}
    peer = FtpServer({"A": b"one", "B": b"two"}, lambda: list(lines.values()), {"RETR /B": "421 closing"})
    async with peer.serving() as server, Polled().reading(server, after="leave") as got:
        assert "the download of /B failed" in await got.poll()
        del lines["A"], peer.replies["RETR /B"]
        assert await got.poll() == "up"
    assert got.bodies == [b"one", b"two"]
