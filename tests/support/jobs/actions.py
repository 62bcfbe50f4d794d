"""The actions of senders and operators. Data enters through the real source of its route."""

import hashlib
import io
import shutil
import zipfile
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from support.analyser import analyser_to
from support.bus_process import is_open
from support.http_peer import ask
from support.jobs.samples import Sample, replace_present
from support.jobs.site import LISTENER, Action, Site
from support.mllp_peers import line_to
from support.servers.databases import sqlite_file
from support.waiting import until


@dataclass(frozen=True)
class Send:
    """`stem` begins the name of a file. `call` is the method and path of a request, if the source has no fixed one."""

    route: str
    sample: Sample
    _: KW_ONLY
    stem: str = "monday"
    call: str = ""
    encode: Callable[[str], bytes] = str.encode
    is_refused: bool = False
    has_idempotency_key: bool = False

    async def __call__(self, site: Site) -> None:
        body = self.encode(self.sample.read(site.page))
        match source := site.page.source(self.route):
            case {"file": _}:
                await self._drop_file(site, body)
            case {"mllp": address}:
                async with line_to(site.next_node().ports[address]) as line:
                    answer = (await line.ask(body.replace(b"\n", b"\r"))).segment("MSA")
                site.answers.append(str(answer[1]))
                assert (str(answer[1]) not in ("AA", "CA")) == self.is_refused, answer
            case {"tcp": address, "frame": "astm"}:
                ports = [node.ports[address] for node in site.nodes]
                (port,) = await until(lambda: [*filter(is_open, ports)], "one node has the analyser's line")
                async with analyser_to(port) as analyser:
                    await analyser.send([record + b"\r" for record in body.splitlines()])
            case {"timer": _}:
                await site.command("send", self.route, str(site.write("tick", body)))
            case _:
                await self._request(site, self.call or source["http"], body)

    async def _request(self, site: Site, call: str, body: bytes) -> None:
        media_type = "text/xml" if body.startswith(b"<") else "application/json"
        key = {"idempotency_key": hashlib.sha256(body).hexdigest()} if self.has_idempotency_key else {}
        port = site.next_node().ports[LISTENER]
        status, _, answer = await ask(port, call, body, content_type=media_type, **site.headers, **key)
        site.answers.append((status, answer))
        assert (status >= 400) == self.is_refused, (status, answer)

    async def _drop_file(self, site: Site, body: bytes) -> None:
        source = site.page.source(self.route)
        folder = site.folder / source["file"]
        path = site.write("upload", body).rename(folder / source.get("match", "*").replace("*", self.stem))
        if "trigger" in source:
            (folder / source["trigger"].replace("NAME", path.name)).touch()
        await until(lambda: not path.exists() and not any(folder.glob(f"work/**/*{path.name}")), f"{path} is read")


def as_ebcdic(text: str) -> bytes:
    return text.replace("\n", "").encode("cp037")


def as_zip(text: str) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr(zipfile.ZipInfo("order.json"), text)
    return packed.getvalue()


def command(*words: str) -> Action:
    async def run(site: Site) -> None:
        await site.command(*words)

    return run


async def apply(site: Site) -> None:
    for node in site.nodes:
        await site.command("apply", "--yes", node=node)


release_all = command("held", "release", "--all")
discard_all = command("held", "discard", "--all", "--reason", "the sender has corrected it")


def edit_and_release(wrong: str, right: str, encoding: str = "utf-8") -> Action:
    """Corrects a text in each held item."""

    async def run(site: Site) -> None:
        folder = site.folder / "corrections"
        folder.mkdir()
        await site.command("held", "export", "--all", "--as", "release", "-o", str(folder))
        for path in folder.iterdir():
            path.write_bytes(replace_present(path.read_bytes().decode(encoding), wrong, right).encode(encoding))
        await site.command("held", "edit", "--all", str(folder), "--reason", "corrected")
        await release_all(site)
        shutil.rmtree(folder)

    return run


def return_rejected_rows(*corrections: tuple[str, str]) -> Action:
    """Corrects the CSV file of rejected rows in `in/bad`, and moves it back."""

    async def run(site: Site) -> None:
        (path,) = await until(lambda: [*site.folder.glob("in/bad/*.bad.csv")])
        await until(lambda: all(wrong in path.read_text() for wrong, _ in corrections))
        for wrong, right in corrections:
            path.write_text(path.read_text().replace(wrong, right, 1))
        path.rename(site.folder / "in" / path.name.replace(".bad", ""))

    return run


def write(name: str, sample: Sample) -> Action:
    async def run(site: Site) -> None:
        site.write(name, sample.read(site.page).encode())

    return run


def sql(database: str, statements: Sample | str) -> Action:
    async def run(site: Site) -> None:
        text = statements if isinstance(statements, str) else statements.read(site.page)
        sqlite_file(site.folder / database).run(text)

    return run


def compare_by(database: str, query: str) -> Action:
    """For a database that numbers rows which have no order: the query leaves these numbers out."""

    async def run(site: Site) -> None:
        site.queries[database] = query

    return run


def wait_for_file(name: str) -> Action:
    async def run(site: Site) -> None:
        await until((site.folder / name).exists, name)

    return run


async def wait_for_all_outcomes(site: Site) -> None:
    """Between two steps of a message no delivery waits, but the account has it as open."""

    async def has_ended() -> bool:
        return not any(book["left"] for book in (await site.bus.ask("/account"))[1]["books"])

    await until(has_ended, pause=0.1)


async def wait_for_incident(site: Site) -> None:
    async def has_incident() -> bool:
        return bool((await site.bus.ask("/status"))[1]["alerts"])

    await until(has_incident, pause=0.2)
