"""Compares the XML readers with lxml for a given time. Goes on after a finding, and then ends with 1."""

import argparse
import itertools
import sys
import time
from collections import Counter

from support.xml_fuzz.comparison import find_differences

SEEDS_PER_REPORT = 500


def report(label: str, counts: Counter[str], findings: Counter[str]) -> None:
    answers = ", ".join(f"{key} {count}" for key, count in sorted(counts.items()))
    used = f"{time.process_time():.0f} s of processor time"
    print(f"{time.strftime('%X')} {label}, {used}: {answers}; findings: {dict(findings) or 0}", flush=True)


def run(seconds: float, first_seed: int) -> Counter[str]:
    """Returns the number of findings for each reader."""
    end = time.monotonic() + seconds
    counts: Counter[str] = Counter()
    findings: Counter[str] = Counter()
    for seed in itertools.count(first_seed):
        for finding in find_differences(seed, counts):
            findings[finding.reader] += 1
            print(f"FINDING with seed {seed}: {finding}", flush=True)
        if time.monotonic() >= end:
            break
        if seed % SEEDS_PER_REPORT == 0:
            report(f"at seed {seed}", counts, findings)
    report(f"ended with seed {seed}", counts, findings)
    return findings


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=0, help="without it, one sequence runs")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first sequence")
    arguments = parser.parse_args()
    sys.exit(1 if run(arguments.seconds, arguments.seed) else 0)
