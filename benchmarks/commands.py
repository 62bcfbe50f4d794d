"""Measures the processor time of commands that only ask the running bus, for a small and two large configurations.

.venv/bin/python benchmarks/commands.py [--beside OTHER/.venv/bin/esb] [--runs 5]
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

ESB = str(Path(sys.executable).with_name("esb"))
COMMANDS = ("status --running", "messages", "trace 4711", "held list", "pause target out --reason test", "account")
BEGIN = """esb = 2
[defaults]
owner = "ops@example.org"
[lookup.articles]
csv = "articles.csv"
key = "sku"
[target.out]
memory = "out"
"""
ROUTE = """[map.order{0}]
number = "body.id"
name = 'lookup("articles", body.sku).name'
[route.orders{0}]
from = {{ memory = "in{0}" }}
do = [{{ read = "json" }}, {{ map = "order{0}" }}, {{ write = "json" }}]
to = ["out"]
"""
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}


@contextmanager
def running_bus(routes: int, rows: int) -> Iterator[Path]:
    """Gives the folder of a bus with so many routes, each with a map, and so many rows in its lookup."""
    with tempfile.TemporaryDirectory(prefix="esb-commands-") as name:
        folder = Path(name)
        (folder / "routes.toml").write_text(BEGIN + "".join(map(ROUTE.format, range(routes))))
        (folder / "lookups").mkdir()
        lines = "".join(f"A-{row},Article {row},G{row % 50},{row % 900}.50\n" for row in range(rows))
        (folder / "lookups" / "articles.csv").write_text(f"sku,name,group,price\n{lines}")
        with subprocess.Popen(
            [ESB, "run"], cwd=folder, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as bus:
            try:
                if not any("is running" in line for line in bus.stdout or ()):
                    sys.exit("the bus did not start")
                yield folder
            finally:
                bus.terminate()
                bus.communicate()


def measure(esb: str, command: str, folder: Path) -> float:
    """The processor time of one command, in seconds."""
    with subprocess.Popen(
        [esb, *command.split()], cwd=folder, env=ENVIRONMENT, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if os.waitstatus_to_exitcode(status) != int(command.startswith("trace")):  # there is no such message
        sys.exit(f"{esb} {command} has failed")
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", help="the command esb of another version, which asks the smallest bus too")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    with running_bus(1, 10) as small, running_bus(300, 10) as routes, running_bus(1, 200_000) as rows:
        cases = {"300 routes": (ESB, routes), "200,000 rows": (ESB, rows)}
        cases |= {"the other version": (options.beside, small)} if options.beside else {}
        print(f"| command | 1 route | {' | '.join(cases)} |\n|{' --- |' * (len(cases) + 2)}")
        for command in COMMANDS:
            # The cases take turns, because the speed of a machine changes. The first turn writes the bytecode.
            turns = [
                [measure(esb, command, folder) for esb, folder in [(ESB, small), *cases.values()]]
                for _ in range(options.runs + 1)
            ]
            base, *others = map(median, zip(*turns[1:], strict=True))
            ratios = " | ".join(f"{other / base:.2f}" for other in others)
            print(f"| `esb {command}` | {base:.2f} s | {ratios} |")


if __name__ == "__main__":
    main()
