"""Each adapter against its bare library, which does the same job with the same guarantee in the same run.

usage: adapters.py [--count N] [--runs N] [--beside CHECKOUT] [NAME ...]

A module in `adapter_cases` measures both sides of each job. The figures are the medians of the runs.
`--beside` compares these ratios with those of another checkout, which has its own `.venv`. The rates themselves vary
too much from run to run.
"""

import argparse
import importlib
import statistics
import subprocess
import sys
from pathlib import Path

import uvloop

HERE = Path(__file__).resolve().parent
BAR = 0.6
BAR_BESIDE = 0.9


def ratios_of(checkout: Path, name: str, count: int) -> dict[str, float]:
    """The ratio of each job of an adapter to its library, from one run of that checkout's own script."""
    command = [checkout / ".venv/bin/python", checkout / "benchmarks/adapters.py", name, "--runs=1", f"--count={count}"]
    output = subprocess.run(command, capture_output=True, text=True, check=False)
    rows = [line.split("|") for line in output.stdout.splitlines() if line.startswith(f"| {name}:")]
    if not rows:
        print(f"{name} of {checkout} has no result: {output.stderr[-300:]}", file=sys.stderr)
    return {row[1].strip(): float(row[4].split()[0]) for row in rows}


def compare(other: Path, names: list[str], count: int, runs: int) -> int:
    """Prints the median of the ratios of pairs of runs. The two sides take turns in going first."""
    print("| job | ratio | of each pair |\n| --- | --- | --- |")
    missed, sides = 0, (HERE.parent, other)
    for name in names:
        pairs = [{side: ratios_of(side, name, count) for side in sides[:: 1 if run % 2 else -1]} for run in range(runs)]
        for job in pairs[0][other]:
            ratios = [pair[HERE.parent].get(job, 0) / pair[other][job] for pair in pairs if job in pair[other]]
            missed += (ratio := statistics.median(ratios)) < BAR_BESIDE
            print(f"| {job} | {ratio:.2f} | {' '.join(f'{item:.2f}' for item in ratios)} |", flush=True)
    return 1 if missed else 0


def main() -> int:
    names = sorted(path.stem for path in (HERE / "adapter_cases").glob("[!_]*.py"))
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(names)}; default: all")
    parser.add_argument("--count", type=int, default=1000, help="messages in one run")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--beside", type=Path, metavar="CHECKOUT", help="compare with another checkout of esb")
    arguments = parser.parse_args()
    if arguments.beside is not None:
        return compare(arguments.beside.resolve(), arguments.names or names, arguments.count, arguments.runs)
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
