"""Makes `esb.features` unimportable in each process that has this folder in its PYTHONPATH."""

import sys

sys.modules["esb.features"] = None
