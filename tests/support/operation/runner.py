"""Like release_runner.py, for weeks. They need a process of their own, because the machine takes it over."""

import sys
from pathlib import Path

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[2]))
    from support.operation.machine import take_over_process

    take_over_process()
    from support.operation.site import run_week
    from support.release_runner import find_source, serve

    serve({"run_week": run_week, "find_source": find_source})
