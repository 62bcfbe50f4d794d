"""The memory that a bus needs for a message of 25 MB, and for eight at once.

    python benchmarks/large_bodies.py [--only form,hl7,mail] [--size 25]

Each figure is the growth of the peak of a new `esb run`, from the end of a small message until the large ones are
delivered. `CASES` has the routes."""

import argparse
import base64
import http.client
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import large_mails
from onebox import ESB, HERE, free_port

AT_ONCE = 8
BAR = 6
"""The most memory for one message, as a multiple of its size."""
LIMIT_MB = 500
"""The most memory for eight messages of 25 MB."""
CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:HTTP_PORT"
[defaults]
owner = "bench"
[target.out]
TARGET
[route.large]
to = ["out"]
"""


class Case(NamedTuple):
    """`route` has the source, with PORT for a port of its own, and the steps. `body` makes a message of about a size
    with a number. `send` returns when the bus has accepted it. `peer` runs a server for the bus's folder, and gives
    PORT."""

    route: str
    body: Callable[[int, int], bytes]
    send: Callable[[int, bytes], None]
    target: str = 'file = "out"'
    peer: Callable[[Path], AbstractContextManager[int]] = lambda folder: nullcontext(free_port())


def post(media_type: str, port: int, body: bytes) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=300)
    connection.request("POST", "/in", body, {"Content-Type": media_type})
    response = connection.getresponse()
    if response.status != 202:
        raise SystemExit(f"answered {response.status}: {response.read()[:300]!r}")
    connection.close()


def send_mllp(port: int, body: bytes) -> None:
    with socket.create_connection(("127.0.0.1", port), timeout=300) as connection:
        connection.sendall(b"\x0b%b\x1c\r" % body)
        if b"MSA|AA" not in (answer := connection.recv(65_536)):
            raise SystemExit(f"answered {answer[:300]!r}")


def escaped_form(size: int, number: int) -> bytes:
    words = quote("Привет, мир ").encode()
    return b"id=%d&text=%b" % (number, words * (size // len(words)))


def multipart_form(size: int, number: int) -> bytes:
    head = b'--b\r\nContent-Disposition: form-data; name="scan"; filename="%d.pdf"\r\n\r\n' % number
    return b"%b%b\r\n--b--\r\n" % (head, random.Random(number).randbytes(size))


def hl7_report(segment_size: int, size: int, number: int) -> bytes:
    """A report with a document in Base64, divided into segments of this size."""
    text = base64.b64encode(random.Random(number).randbytes(size * 3 // 4))
    head = f"MSH|^~\\&|LAB|A|HIS|B|20260301083000||ORU^R01|{number}|P|2.5\rPID|1||7||Dvořák^Jiří\rOBR|1\r".encode()
    places = enumerate(range(0, len(text), segment_size), 1)
    line = b"OBX|%d|ED|PDF||^application^pdf^Base64^%b||||||F\r"
    return head + b"".join(line % (count, text[at : at + segment_size]) for count, at in places)


def hl7_text(size: int, number: int) -> bytes:
    line = "The result of Mr Dvořák shows no sign of an inflammation, and no other change.\\.br\\".encode()
    return hl7_report(1, 0, number) + b"OBX|1|FT|TEXT||%b\r" % (line * (size // len(line)))


def hl7_results(note_size: int, size: int, number: int) -> bytes:
    """A report of results, each with its own value and a remark of this size."""
    chance = random.Random(number)
    line = b"OBX|%d|ST|%d-7^Glucose^LN||%.1f%b|mg/dL|70-99|N|||F\r"
    counts = range(size // (note_size + 56))
    values = (
        (count, 2000 + count % 50, chance.uniform(50, 99), chance.randbytes(note_size // 2).hex().encode())
        for count in counts
    )
    return hl7_report(1, 0, number) + b"".join(line % each for each in values)


HTTP = 'from = { http = "POST /in", max_body = "30MB" }\n'
FIELDS = HTTP.replace(" }", ', form = "fields" }')
MLLP = 'from = { mllp = "127.0.0.1:PORT", max_body = "30MB" }\n'
READ_FORM = 'do = [{ read = "form" }, { write = "json" }]'
TO_JSON = 'do = [{ read = "hl7" }, { write = "json" }]'
EDIT = """do = [{ read = "hl7" }, { set = { "body.MSH.5" = "'RIS'" } }, { write = "hl7" }]"""
post_escaped = partial(post, "application/x-www-form-urlencoded")
post_multipart = partial(post, "multipart/form-data; boundary=b")
CASES = {
    "form: text, fields at the source": Case(FIELDS, escaped_form, post_escaped),
    "form: text, read by a step": Case(HTTP + READ_FORM, escaped_form, post_escaped),
    "form: file, fields at the source": Case(FIELDS, multipart_form, post_multipart),
    "form: file, read by a step": Case(HTTP + READ_FORM, multipart_form, post_multipart),
    "hl7: one document, to JSON": Case(MLLP + TO_JSON, partial(hl7_report, 10**9), send_mllp),
    "hl7: one document, a field is set": Case(MLLP + EDIT, partial(hl7_report, 10**9), send_mllp),
    "hl7: one text with line breaks, to JSON": Case(MLLP + TO_JSON, hl7_text, send_mllp),
    "hl7: segments of 64 kB, to JSON": Case(MLLP + TO_JSON, partial(hl7_report, 64_000), send_mllp),
    "hl7: segments of 250 bytes, to JSON": Case(MLLP + TO_JSON, partial(hl7_results, 194), send_mllp),
    "hl7: segments of 250 bytes, a field is set": Case(MLLP + EDIT, partial(hl7_results, 194), send_mllp),
    "hl7: segments of 56 bytes, to JSON": Case(MLLP + TO_JSON, partial(hl7_results, 0), send_mllp),
    "mail: received by SMTP": Case(large_mails.SMTP_SOURCE, large_mails.with_attachment, large_mails.send),
    "mail: fetched by IMAP": Case(
        large_mails.IMAP_SOURCE, large_mails.with_attachment, large_mails.append, peer=large_mails.imap_server
    ),
    "mail: sent by SMTP": Case(HTTP, multipart_form, post_multipart, large_mails.SMTP_TARGET, large_mails.smtp_server),
}


def peak_mb(process: subprocess.Popen[bytes]) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0]) * 1024 / 1e6


def wait_for(condition: Callable[[], bool], folder: Path, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit((folder / "log").read_text()[-2000:])
        time.sleep(0.05)


def growth_mb(case: Case, size: int) -> list[float]:
    """The growth of the peak after one message, and after eight more at once."""
    http_port = free_port()
    with (
        tempfile.TemporaryDirectory(dir=HERE) as name,
        (Path(name) / "log").open("wb") as log,
        case.peer(Path(name)) as port,
    ):
        folder, sent, peaks = Path(name), 0, []
        text = CONFIG.replace("HTTP_PORT", str(http_port)).replace("TARGET", case.target) + case.route
        (folder / "routes.toml").write_text(text.replace("PORT", str(port)))
        send = partial(case.send, port if "PORT" in case.route else http_port)
        process = subprocess.Popen([ESB, "run"], cwd=folder, stdout=log, stderr=log)
        try:
            wait_for(lambda: " is running" in (folder / "log").read_text(), folder, process)
            for sizes in ([1000], [size], [size] * AT_ONCE):
                bodies = [case.body(each, number) for number, each in enumerate(sizes, sent)]
                with ThreadPoolExecutor(AT_ONCE) as senders:
                    list(senders.map(send, bodies))
                sent += len(bodies)
                wait_for(lambda sent=sent: len(list(folder.glob("out/[!.]*"))) >= sent, folder, process)
                peaks.append(peak_mb(process))
        finally:
            process.terminate()
            process.wait(60)
    return [peak - peaks[0] for peak in peaks[1:]]


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--only", default="", help="beginnings of names, with commas")
    options.add_argument("--size", type=float, default=25, help="in MB")
    given = options.parse_args()
    print(f"Python {sys.version.split()[0]}, messages of {given.size:g} MB")
    for name, case in CASES.items():
        if name.startswith(tuple(given.only.split(","))):
            one, many = growth_mb(case, int(given.size * 1e6))
            times = f"{one / given.size:.1f} times its size (bar {BAR})"
            print(f"{name}: {one:.0f} MB, {times}; {AT_ONCE} at once {many:.0f} MB (limit {LIMIT_MB})", flush=True)


if __name__ == "__main__":
    main()
