"""Each adapter against its bare library, which does the same job with the same guarantee in the same run.

usage: adapters.py [--count N] [--runs N] [NAME ...]

A module in `adapter_cases` measures both sides of each job. The figures are the medians of the runs.
"""

from __future__ import annotations

import argparse
import importlib
import statistics
import sys
from pathlib import Path

import uvloop

HERE = Path(__file__).resolve().parent
BAR = 0.6


def main() -> int:
    names = sorted(path.stem for path in (HERE / "adapter_cases").glob("[!_]*.py"))
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--count", type=int, default=1000, help="messages in one run")
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    sys.path.append(str(HERE.parent / "tests"))
    print("| job | esb, a second | library, a second | ratio |\n| --- | --- | --- | --- |")
    missed = 0
    for name in arguments.names or names:
        module = importlib.import_module(f"adapter_cases.{name}")
        runs = (
            [uvloop.run(module.measure(arguments.count)) for _ in range(arguments.runs)]
            if hasattr(module, "measure")
            else []
        )
        for job in runs[0] if runs else ():
            ours, bare = (statistics.median(run[job][side] for run in runs) for side in (0, 1))
            ratio = statistics.median(run[job][0] / run[job][1] for run in runs)
            missed += ratio < BAR
            mark = f" (under {BAR})" if ratio < BAR else ""
            print(f"| {name}: {job} | {ours:,.0f} | {bare:,.0f} | {ratio:.2f}{mark} |", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    raise SystemExit(main())
