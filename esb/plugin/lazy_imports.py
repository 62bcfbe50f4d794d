"""Makes the imports of esb's own packages lazy, so that a command loads only what it uses."""

import sys
from typing import Final

_packages: Final = {"esb"}


def add_own_package(name: str) -> None:
    """Counts another package as esb's own. The plugins of users are not, because their imports may have effects."""
    _packages.add(name)


def import_lazily() -> None:
    """Makes all later imports in esb's own packages lazy."""
    sys.set_lazy_imports_filter(lambda importer, *_: (importer or "").partition(".")[0] in _packages)
    sys.set_lazy_imports("all")
