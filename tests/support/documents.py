"""Documents run as a reader would: blocks of a page in order, each command in one shell with a terminal, and what it
prints held against what the page shows."""

import contextlib
import fcntl
import http.server
import os
import pty
import re
import select
import signal
import socket
import struct
import subprocess
import termios
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from support import forked
from support.paths import ROOT
from support.ports import free_port
from support.tiers import check_servers
from support.waiting import block_until

ID = r"[0-9a-f]{8}-[0-9a-f-]{27}(?:\.[a-z][\w-]*)?"
PLACEHOLDERS = {
    "ID": ID,
    "TIME": r"\d{4}-\d\d-\d\dT\S+",
    "HASH": r"[0-9a-f]{8,}",
    "...": r".*?",
    "KEY": r"[\w-]+\.[\w-]{20,}",
}
PATIENCE = 60.0
_FENCE = re.compile(r"^```(\w*)\n(.*?)^```", re.DOTALL | re.MULTILINE)
_NAMED = re.compile(r"`([\w./@-]+\.\w+)`[^`\n]*:\s*$")
_ADDS = re.compile(r"\bAdd (?:to|this at the end of) `routes\.toml`:\s*$")
_LOOKING = re.compile(
    r"(ls|cat|curl -s --unix|esb (status|account|messages|waiting(?! now)|canary status|\w+ (list|show)))\b"
    r"|esb (history|trace|subject find)\b"
    r"|esb (held|acks|counters)( --|$)"
)
_END = "\x1e"


@dataclass(frozen=True)
class Block:
    """One fenced block; `file` is the name that the line before it gives, "" for none. `adds`: the block has only
    new or changed lines of that file."""

    kind: str
    text: str
    file: str
    place: str
    adds: bool = False


@dataclass(frozen=True)
class Command:
    """One line to type. `code` is how it ends (`# ends with 1`), `shown` the lines that the page shows below it."""

    text: str
    code: int
    shown: tuple[str, ...]
    place: str


@dataclass
class CommandOutput:
    """How a command ended, and what stood on the terminal then."""

    code: int
    text: str


def blocks(page: Path) -> list[Block]:
    """The blocks of a page in order."""
    text = page.read_text()
    found = []
    for match in _FENCE.finditer(text):
        before = text[: match.start()].rstrip("\n")
        line = before[before.rfind("\n\n") + 1 :].replace("\n", " ")
        named = _NAMED.search(line)
        number = text.count("\n", 0, match.start()) + 1
        place = f"{page.relative_to(ROOT)}:{number}" if page.is_relative_to(ROOT) else f"{page.name}:{number}"
        found.append(Block(match[1], match[2], named[1] if named else "", place, bool(_ADDS.search(line))))
    return found


def with_additions(text: str, additions: str) -> str:
    """A TOML text with each line of the additions in its section. A line replaces one with the same key."""
    sections = re.split(r"(?m)^(?=\[)", text)
    for section in re.split(r"(?m)^(?=\[)", additions)[1:]:
        head, *lines = section.strip().splitlines()
        at = next((at for at, old in enumerate(sections) if old.startswith(head) and "[[" not in head), None)
        if at is None:
            sections.append(f"\n{section}")
        else:
            keys = tuple(line.partition("=")[0] + "=" for line in lines)
            old = [line for line in sections[at].strip().splitlines() if not line.startswith(keys)]
            sections[at] = "\n".join([*old, *lines, "\n"])
    return "".join(sections)


def commands(block: Block) -> list[Command]:
    """The commands of a block: every line of `sh`, of `console` those after `$ `, each with what it shows."""
    found: list[Command] = []
    for line in block.text.splitlines():
        if block.kind == "console" and not line.startswith("$ "):
            last = found.pop()
            found.append(Command(last.text, last.code, (*last.shown, line), last.place))
        elif line.strip():
            ends = re.search(r"# ends with (\d)", line)
            typed = line.removeprefix("$ ") if block.kind == "console" else line
            found.append(Command(typed, int(ends[1]) if ends else 0, (), block.place))
    return found


def shows(printed: str, shown: tuple[str, ...]) -> bool:
    """Whether the lines that a page shows stand in what was printed, in their order. Spaces do not count; ID, TIME,
    HASH and KEY stand for any such thing, and `...` for anything."""
    left = [" ".join(line.split()) for line in printed.splitlines()]
    for line in shown:
        if line.strip() in ("", "..."):
            continue
        words = re.split(r"(\bID\b|\bTIME\b|\bHASH\b|\bKEY\b|\.\.\.)", " ".join(line.split()))
        pattern = re.compile("".join(PLACEHOLDERS.get(word, re.escape(word)) for word in words))
        at = next((at for at, given in enumerate(left) if pattern.fullmatch(given)), None)
        if at is None:
            return False
        left = left[at + 1 :]
    return True


class Terminal:
    """A shell in a folder, with a terminal: commands are typed one after the other, and run in the background with `&`.
    Closing it ends what it started."""

    def __init__(self, folder: Path, path: Path | None = None, env: Mapping[str, str] | None = None) -> None:
        self._master, slave = pty.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 500, 0, 0))  # so wide that no list is broken
        settings = termios.tcgetattr(slave)
        settings[1] &= ~termios.OPOST
        termios.tcsetattr(slave, termios.TCSANOW, settings)
        programs = path or f"{forked.bin_folder()}:{forked.BIN}"
        given = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "ESB_"))}
        self._shell = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            cwd=folder,
            env={**given, "PATH": f"{programs}:{os.environ['PATH']}", "TERM": "dumb", **(env or {})},
            stdin=subprocess.PIPE,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
        )
        os.close(slave)
        self._rest = b""

    def type(self, line: str) -> CommandOutput:
        """Types one line and waits for its end; what a background command says meanwhile is in the text too."""
        assert self._shell.stdin is not None
        check_servers(line)
        if made := re.fullmatch(r"esb init (\S+)", line):  # another test may have the port that every new table names
            line += f" && sed -i 's/127.0.0.1:8080/127.0.0.1:{free_port()}/' {made[1]}/routes.toml"
        self._shell.stdin.write(f"{{ {line}\n}} </dev/null; printf '{_END}%d{_END}' $?\n".encode())
        self._shell.stdin.flush()
        seen, deadline = self._rest, time.monotonic() + PATIENCE
        while (ended := re.search(rb"\x1e(\d+)\x1e", seen)) is None:
            ready, _, _ = select.select([self._master], [], [], max(0.0, deadline - time.monotonic()))
            if not ready:
                raise AssertionError(f"{line}: not ended after {PATIENCE} s\n{seen.decode(errors='replace')}")
            seen += os.read(self._master, 65536)
        self._rest = seen[ended.end() :]  # of a command in the background
        return CommandOutput(int(ended[1]), seen[: ended.start()].decode(errors="replace"))

    def close(self) -> None:
        with contextlib.suppress(AssertionError, OSError):
            self.type("kill $(jobs -p) 2>/dev/null; wait; true")
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._shell.pid, signal.SIGKILL)
        assert self._shell.stdin is not None
        with contextlib.suppress(OSError):
            self._shell.stdin.close()
        self._shell.wait()
        os.close(self._master)


@dataclass
class Reader:
    """Somebody who follows a page. `words` are what they put for the page's other placeholders, ports of the page that
    may be taken here are exchanged for free ones."""

    terminal: Terminal
    folder: Path
    words: dict[str, str] = field(default_factory=dict)
    ports: dict[str, int] = field(default_factory=dict)
    newest: str = ""

    def filled(self, text: str) -> str:
        """The text as typed here: `ID` is the newest one that was seen."""
        for word, value in self.words.items():
            text = re.sub(rf"\b{word}\b", lambda _, value=value: value, text)
        for port, free in self.ports.items():
            text = text.replace(f":{port}", f":{free}")
        if re.search(r"(?<!cbc:)\bID\b", text):  # cbc:ID is an element of UBL
            assert self.newest, f"{text}: no id was printed before"
            text = re.sub(r"(?<!cbc:)\bID\b", self.newest, text)
        return text

    def follow(self, block: Block) -> list[CommandOutput]:
        """Types a block's commands, or writes the file that it is."""
        if block.kind in ("sh", "console"):
            return [self.does(command) for command in commands(block)]
        if block.file:
            path = self.folder / block.file
            path.parent.mkdir(parents=True, exist_ok=True)
            text = self.filled(block.text)
            path.write_text(with_additions(path.read_text(), text) if block.adds else text)
        return []

    def _waits_for_the_bus(self) -> None:
        """A reader is slower than a bus that starts, also where the machine is busy."""
        deadline = time.monotonic() + PATIENCE
        while not any(map(answers, self.folder.rglob("admin.sock"))) and time.monotonic() < deadline:
            time.sleep(0.05)

    def does(self, command: Command) -> CommandOutput:
        """Types one command. One that only looks, and whose page shows something else than it printed, is typed again,
        as a reader does who waits for it."""
        line = self.filled(re.sub(r"\s+# .*", "", command.text))
        if command.text.endswith("# until Ctrl-C"):
            return self._starts_and_ends(line, command)
        if "$(date" in line:  # it cuts the time to seconds, and must not name one before the last command
            second = int(time.time())
            block_until(lambda: int(time.time()) > second)
        deadline = time.monotonic() + PATIENCE
        while True:
            output = self.terminal.type(line)
            good = shows(output.text, tuple(self.filled_shown(line) for line in command.shown))
            if (output.code == command.code and good) or not command.shown or time.monotonic() > deadline:
                break
            # The admin socket answers before a source has read its WSDL and opened its port.
            is_unconnected = line.startswith("curl ") and output.code == 7
            if not (_LOOKING.match(line) or is_unconnected):
                break
            time.sleep(0.2)
        if re.match(r"esb run\b.*&$", line):
            self._waits_for_the_bus()
        assert output.code == command.code, f"{command.place} {line}: ended with {output.code}\n{output.text}"
        assert "Traceback" not in output.text, f"{command.place} {line}\n{output.text}"
        assert good, f"{command.place} {line}\nis shown as\n{chr(10).join(command.shown)}\nbut printed\n{output.text}"
        if found := re.findall(ID, output.text):
            self.newest = found[0]
        if plans := re.findall(r"next: esb (?:apply|messages .*--config-hash) (\w+)", output.text):
            self.words["HASH"] = plans[-1]
        if "KEY" in command.shown:
            self.words["KEY"] = output.text.splitlines()[0].strip()
        return output

    def _starts_and_ends(self, line: str, command: Command) -> CommandOutput:
        """Runs a command that does not end by itself, until it has printed what the page shows."""
        self.terminal.type(f": > .printed; {line} > .printed 2>&1 &")
        output = self.does(Command("cat .printed", 0, command.shown, command.place))
        self.terminal.type("kill $!; wait $!; rm .printed")
        return output

    def filled_shown(self, line: str) -> str:
        for port, free in self.ports.items():
            line = line.replace(f":{port}", f":{free}")
        return line


def answers(path: Path) -> bool:
    """Whether somebody listens there; a bus that has stopped may have left the file."""
    with socket.socket(socket.AF_UNIX) as client, contextlib.chdir(path.parent):
        return client.connect_ex(path.name) == 0


class Neighbour:
    """A system behind a target: takes what is posted (`refuse` says with which status it answers instead), or is away."""

    def __init__(self, port: int | None = None) -> None:
        self.port = port or free_port()
        self.bodies: list[tuple[str, bytes]] = []
        self.answer: Callable[[str, bytes], tuple[int, bytes]] = lambda path, body: (200, b"taken")

    @contextmanager
    def there(self) -> Iterator[Neighbour]:
        neighbour = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                status, output = neighbour.answer(self.path, body)
                if status < 300:
                    neighbour.bodies.append((self.path, body))
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(output)))
                self.end_headers()
                self.wfile.write(output)

            do_GET = do_POST

            def log_message(self, *output: object) -> None:
                """Nothing."""

        class Server(http.server.ThreadingHTTPServer):
            daemon_threads = True

            def handle_error(self, request: object, client_address: object) -> None:
                """A client that went away is no fault of a test."""

        with Server(("127.0.0.1", self.port), Handler) as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
            thread.start()
            try:
                yield self
            finally:
                server.shutdown()
                thread.join()


@contextmanager
def reading(
    folder: Path, path: Path | None = None, *, env: Mapping[str, str] | None = None, **words: str
) -> Iterator[Reader]:
    """A reader at a terminal in a folder."""
    terminal = Terminal(folder, path, env)
    try:
        yield Reader(terminal, folder, words)
    finally:
        terminal.close()
