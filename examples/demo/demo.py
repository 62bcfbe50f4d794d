"""Sends orders through esb while a target fails and esb is killed. `make demo` runs it, `make demo KEEP=1` leaves esb
running, and `make demo-rabbit` runs it on RabbitMQ. It uses the shipped routes.toml, with free ports, in a folder of
its own. It prints fewer than 40 lines, and ends with an error when a result is not as it says."""

import csv
import http.client
import json
import math
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from esb.config.credentials import hash_password

ROOT = Path(__file__).resolve().parents[2]
HERE = Path(__file__).resolve().parent
RABBIT = "--rabbit" in sys.argv
ROOM = ROOT / ".build" / ("demo-rabbit" if RABBIT else "demo")
ESB = str(Path(sys.executable).parent / "esb")
ORDERS = 60
ROWS = 40
TRICKLE, LEDGER_DOWN_FOR = 3000, 250
"""Orders that come while the bus is kept running, and how many of them find the ledger down."""
CUSTOMERS = ("ACME", "Huber GmbH", "Nordwind AS", "ACME", "Rossi S.p.A.", "Okafor Ltd", "ACME")
CANARY = """canary = { config = "routes.next.toml", share = "20%", sticky_by = '{body.Order["@id"]}',
  undo_if = ["output differs > 1%"] }"""
TABLE_CASES = """to = ["archive"]
cases = { table = "customers.csv", on = "body.customer", otherwise = { to = ["shop"] }, editors = ["operator"] }"""
TABLE = "key,to,drop,note\nACME,shop,,\nHuber GmbH,ledger,,\nclosed,,this customer is closed,\n"
"""A routing table for the files of the branch offices, which the operator can edit on the page."""
TRIED = (71, 72, 73)
"""Orders of the trial; the first is among those that the canary sends."""


def say(text: str) -> None:
    print(text, flush=True)


def free_ports(count: int) -> list[int]:
    sockets = [socket.socket() for _ in range(count)]
    for item in sockets:
        item.bind(("127.0.0.1", 0))
    ports = [item.getsockname()[1] for item in sockets]
    for item in sockets:
        item.close()
    return ports


def esb(*words: str) -> str:
    """Runs a command in the demo's folder and gives what it printed; ends the demo when it fails."""
    done = subprocess.run([ESB, *words], cwd=ROOM, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise SystemExit(f"esb {' '.join(words)} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def call(url: str, body: bytes | None = None) -> tuple[int, Any]:
    """One HTTP call; (0, None) when nobody answers."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data=body), timeout=10) as answer:
            text = answer.read()
            return answer.status, json.loads(text) if text[:1] in b"{[" else text.decode()
    except urllib.error.HTTPError as error:
        error.close()
        return error.code, None
    except OSError:
        return 0, None


class NotAcknowledged(SystemExit):
    """The bus has not taken an order."""


class CutShort(SystemExit):
    """A signal has ended the demo."""


def cut_short(number: int, _frame: Any) -> None:
    """Raises CutShort once. Further signals are ignored, so that the cleanup can finish."""
    for known in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(known, signal.SIG_IGN)
    raise CutShort(128 + number)


class Demo:
    """The steps of the demo, and the processes that they start."""

    def __init__(self, broker: str = "embedded") -> None:
        self.broker = broker
        self.http, self.shop, self.ledger, self.admin = free_ports(4)
        self.processes: list[subprocess.Popen[bytes]] = []
        self.password = secrets.token_hex(6)
        self.acknowledged: set[str] = set()

    def prepare(self) -> None:
        shutil.rmtree(ROOM, ignore_errors=True)
        (ROOM / "drop").mkdir(parents=True)
        config = (ROOT / "routes.toml").read_text()
        for old, new in ((8080, self.http), (9001, self.shop), (9002, self.ledger)):
            config = config.replace(f"127.0.0.1:{old}", f"127.0.0.1:{new}")
        config = config.replace("[bus]\n", f'[bus]\nhomes = true\nadmin = "127.0.0.1:{self.admin}"\n', 1)
        config = config.replace('to = ["shop", "archive"]', TABLE_CASES)
        (ROOM / "lookups").mkdir()
        (ROOM / "lookups" / "customers.csv").write_text(TABLE)
        (ROOM / "routes.toml").write_text(config + self.users())
        say("esb takes orders as XML and CSV, and delivers them as JSON to a shop, a ledger and an archive.\n")
        say("1. The configuration, routes.toml, is checked and tested before it runs (esb check, esb test).")
        esb("check")
        say(f"   No errors. Tests: {esb('test').strip().splitlines()[-1]}.")

    def users(self) -> str:
        """One user for each role, named after it. The viewer sees no payloads."""
        hashed = hash_password(self.password)
        return "".join(
            f'\n[user.{role}]\nrole = "{role}"\npayloads = {json.dumps(role != "viewer")}\npassword_hash = "{hashed}"\n'
            for role in ("viewer", "operator", "admin")
        )

    def start(self, *command: str) -> subprocess.Popen[bytes]:
        with (ROOM / "run.log").open("ab") as log:
            # A session of its own: Ctrl-C is the demo's, which ends them in their order.
            process = subprocess.Popen(command, cwd=ROOM, stdout=log, stderr=log, start_new_session=True)
        self.processes.append(process)
        return process

    def targets(self, shop: bool, ledger: bool) -> subprocess.Popen[bytes]:
        ports = (str(self.shop if shop else 0), str(self.ledger if ledger else 0))
        process = self.start(sys.executable, str(HERE / "targets.py"), *ports)
        for port in (int(port) for port in ports if port != "0"):
            self.wait(lambda port=port: call(f"http://127.0.0.1:{port}/taken")[0] == 200, "a target to answer")
        return process

    def bus(self) -> subprocess.Popen[bytes]:
        process = self.start(ESB, "run", "--broker", self.broker)
        self.wait(lambda: self.status() is not None, "the bus to be ready")
        return process

    def status(self) -> Any:
        """The JSON of `esb status`, read from the admin socket; None while the bus is down."""
        asking = http.client.HTTPConnection("esb")
        asking.sock = socket.socket(socket.AF_UNIX)
        try:
            asking.sock.connect(os.path.relpath(ROOM / "var" / "admin.sock"))
            asking.request("GET", "/status")
            return json.loads(asking.getresponse().read())
        except OSError:
            return None
        finally:
            asking.close()

    def wait(self, done: Any, what: str, seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while not done():
            if time.monotonic() > deadline:
                raise SystemExit(f"waited {seconds:.0f} s for {what}; see {ROOM / 'run.log'}")
            time.sleep(0.1)

    def drop_rows(self) -> None:
        rows = [f"R{n:03};ACME;{n}.50;A{n};{n % 5 + 1}" for n in range(ROWS)]
        rows[11] = "R011;ACME;11.50;A11"
        rows[23] = "R023;ACME;23.50;A23;many"
        text = "order;customer;total;sku;qty\n" + "\n".join(rows) + "\n"
        part = ROOM / "drop" / ".branch-7.part"
        part.write_text(text)
        part.rename(ROOM / "drop" / "branch-7.csv")
        say(f"2. A branch office drops a CSV file with {ROWS} orders. Two of its rows are invalid.")

    def post(self, number: int, customer: str = "ACME") -> None:
        """Posts one XML order until it is accepted. Its number is its idempotency key, so a resend changes nothing."""
        customer = "unknown" if number == 5 else customer
        total = "25000.00" if number % 10 == 0 else f"{number}.90"
        order = (
            f'<Order id="X{number}"><Customer>{customer}</Customer><Total>{total}</Total>'
            f"<Lines><Line><Sku>A{number}</Sku><Qty>2</Qty></Line></Lines></Order>"
        )
        for _ in range(50):
            status, _ = call(f"http://127.0.0.1:{self.http}/orders", order.encode())
            if status == 202:
                self.acknowledged.add(f"X{number}")
                return
            time.sleep(0.1)
        raise NotAcknowledged(f"order X{number} was not acknowledged")

    def taken(self, port: int) -> dict[str, Any]:
        _, answer = call(f"http://127.0.0.1:{port}/taken")
        return {order["id"]: order for order in answer["taken"]}

    def run(self, keep: bool) -> None:
        self.prepare()
        shop = self.targets(True, False)
        ledger = self.targets(False, True)
        bus = self.bus()
        self.drop_rows()
        say(f"3. A partner posts {ORDERS} XML orders, and two things go wrong:")
        for number in range(ORDERS // 3):
            self.post(number)
        shop.send_signal(signal.SIGKILL)
        say("   The shop goes down. esb still accepts orders, and keeps them on disk.")
        for number in range(ORDERS // 3, 2 * ORDERS // 3):
            self.post(number)
        bus.send_signal(signal.SIGKILL)
        bus.wait()
        say(f"   esb itself is killed (kill -9) after {len(self.acknowledged)} orders, and is started again.")
        bus = self.bus()
        for number in range(2 * ORDERS // 3, ORDERS):
            self.post(number)
        shop = self.targets(True, False)
        say("4. The shop comes back, and gets the orders that have waited.")
        esb("waiting", "now", "shop")
        self.settle()
        self.count_orders()
        self.plan()
        self.canary()
        self.dead_letter()
        if keep:
            self.stay(ledger)
        bus.send_signal(signal.SIGTERM)
        if bus.wait(40) != 0:
            raise SystemExit(f"esb ended with exit code {bus.returncode}; see {ROOM / 'run.log'}")
        say(f"\nesb has stopped cleanly. Its files and its log are in {ROOM.relative_to(ROOT)}.")
        if not keep:
            say(f"To see the live page in your browser: make {ROOM.name} KEEP=1")

    def settle(self) -> None:
        def done() -> bool:
            status = self.status()
            return bool(status) and sum(target["waiting"] for target in status["targets"]) == 0

        self.wait(lambda: (ROOM / "drop" / "done" / "branch-7.csv").exists(), "the file to be done")
        self.wait(done, "every delivery to have its outcome")

    def count_orders(self) -> None:
        lines = [line for file in (ROOM / "archive").glob("*.jsonl") for line in file.read_text().splitlines()]
        archive = [json.loads(line) for line in lines]
        archived = {order["id"] for order in archive}
        orders = {name for name in archived if name.startswith("X")}
        rows = {name for name in archived if name.startswith("R")}
        lost = self.acknowledged - orders
        accepted = len(self.acknowledged)
        say(f"   XML: {accepted} orders were accepted, {len(orders)} arrived in the archive, {len(lost)} are lost.")
        (bad,) = (ROOM / "drop" / "bad").glob("*.bad.csv")
        say(f"   CSV: {len(rows)} of {ROWS} rows arrived. The others are returned in {bad.name}, with the reason:")
        for row in csv.DictReader(bad.read_text().splitlines(), delimiter=";"):
            say(f"       order {row['order']}: {row['reason'].partition(';')[0]}")
        account = json.loads(esb("account", "--json"))
        if lost or len(rows) != ROWS - 2 or len(archive) != len(archived) or not account["balanced"]:
            raise SystemExit("orders are lost or doubled, or the accounting does not balance")
        say("   The archive has no order twice, and every message is accounted for (esb account).")

    def plan(self) -> None:
        """Shows the effect of a wrong map before it runs."""
        config = (ROOM / "routes.toml").read_text()
        wrong = """'body.Order.?Client.orValue("unknown")'"""
        (ROOM / "routes.next.toml").write_text(config.replace("'body.Order.Customer'", wrong))
        say("5. Somebody edits the configuration, and reads the customer from a field that does not exist.")
        say("   Before the change runs, esb shows what it would have done to the real orders (esb plan):")
        impact = json.loads(esb("plan", "-f", "routes.next.toml", "--json"))["impact"]
        group = impact["groups"][0]
        say(f"       {impact['changed']} of the last {impact['looked']} messages would change: {group['details'][0]}")

    def canary(self) -> None:
        """Tries the wrong map on some orders, waits until esb undoes it, and sends the wrong order again."""
        if self.broker != "embedded":
            say("6. (A trial of the change on some of the orders is shown by: make demo)")
            return
        say("6. The change is tried anyway, but only on a fifth of the new orders (a canary).")
        config = ROOM / "routes.toml"
        config.write_text(config.read_text().replace("[bus]\n", f"[bus]\n{CANARY}\n", 1))
        since = datetime.now(UTC).isoformat()
        esb("apply", json.loads(esb("plan", "--json"))["hash"])
        for number in TRIED:
            self.post(number)
        tried, held = ("canary", "status", "--json"), ("held", "list", "--since", since, "--json")
        self.wait(lambda: json.loads(esb(*tried))["state"] == "undone", "the canary to be undone")
        say("   esb sees that the results differ, and undoes the change by itself.")
        self.wait(lambda: json.loads(esb(*held))["deliveries"], "the shop to refuse the wrong order")
        esb("held", "replay", "--since", since, "--through", "now")
        if self.taken(self.shop)[f"X{TRIED[0]}"]["customer"] != "ACME":
            raise SystemExit("the order should have arrived with its customer")
        say("   The shop has refused a wrong order. It is sent again with the right customer (esb held replay).")

    def dead_letter(self) -> None:
        (group,) = json.loads(esb("held", "list", "--target", "shop", "--json"))["groups"]
        say("7. The shop also refused an order of a new customer. The order is held (esb held list):")
        say(f"       the shop {group['reason']}")
        if "X5" in self.taken(self.shop):
            raise SystemExit("the order of an unknown customer should have been refused")
        call(f"http://127.0.0.1:{self.shop}/learn", b"")
        esb("held", "replay", "--group", group["group"])
        self.wait(lambda: "X5" in self.taken(self.shop), "the replayed order")
        say("   The customer is added to the shop, and the order is sent again. It arrives.")
        self.wait(lambda: json.loads(esb("account", "--json"))["balanced"], "the accounting to balance")

    def stay(self, ledger: subprocess.Popen[bytes]) -> None:
        """Keeps the bus running until Ctrl-C or SIGTERM, with traffic and problems for the page to show."""
        with suppress(CutShort):
            ledger.kill()
            call(f"http://127.0.0.1:{self.shop}/forget", b"")
            for number, customer in enumerate(("unknown", "closed", "unknown", "ACME", "unknown", "ACME"), 97):
                self.post(number, customer)
            say(f"\nOpen http://127.0.0.1:{self.admin}/ and sign in as admin, operator or viewer.")
            say(f"The password is {self.password}. The ledger is down now, and the shop refuses three orders.")
            say("Under Tables, the operator can edit customers.csv and see the effect before it applies.")
            say(f"esb runs until Ctrl-C, and takes orders at http://127.0.0.1:{self.http}/orders.")
            self.trickle()
            signal.pause()

    def trickle(self) -> None:
        """Orders in waves, for about an hour. The ledger comes back after some minutes."""
        for count in range(TRICKLE):
            time.sleep(1.2 + math.sin(count / 25))
            with suppress(NotAcknowledged):  # somebody may have paused the route
                self.post(1000 + count, CUSTOMERS[count % len(CUSTOMERS)])
            if count == LEDGER_DOWN_FOR:
                self.targets(False, True)

    def end(self) -> None:
        for process in self.processes:
            if process.poll() is None:
                process.kill()
                process.wait()


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, cut_short)
    with ExitStack() as stack:
        broker = "embedded"
        if RABBIT:
            say("The demo starts its own RabbitMQ. Every delivery passes it.")
            sys.path.insert(0, str(ROOT / "tests"))
            from support.servers.rabbit import rabbit  # noqa: PLC0415

            shutil.rmtree(ROOM.with_name("demo-broker"), ignore_errors=True)
            broker = stack.enter_context(rabbit(ROOM.with_name("demo-broker"))).url
        demo = Demo(broker)
        stack.callback(demo.end)
        demo.run("--keep" in sys.argv)


if __name__ == "__main__":
    main()
