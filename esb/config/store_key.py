"""The cipher of `[bus] encrypt`, from a configuration or from the path of a store.

Many commands know only the folder of a store. The loader notes each configuration here, so that they find its key.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from pathlib import Path

from esb.config.model import Config
from esb.keys import parse_keys
from esb.message.cipher import NO_CIPHER, Cipher, KeyedCipher
from esb.redaction import Secrets

_loaded: dict[Path, Callable[[], Cipher]] = {}
_running: dict[Path, Cipher] = {}


def store_cipher(config: Config) -> Cipher:
    """The cipher of a configuration. Raises SecretMissing."""
    return _read_cipher(config.bus.encrypt, Secrets(config.secrets, config.folder))


def _read_cipher(reference: str | None, secrets: Secrets) -> Cipher:
    return NO_CIPHER if reference is None else _cipher(secrets.read(reference), reference)


@lru_cache(maxsize=8)
def _cipher(text: str, name: str) -> Cipher:
    return KeyedCipher(parse_keys(text, name))


def note_store_key(config: Config, *, is_on_disk: bool) -> None:
    """Registers the secret with the encryption key of a configuration's data folder, so that commands can find it by
    the folder. The secret is not read yet. A draft or an earlier version does not replace the configuration that is on
    disk.
    """
    if (config.bus.encrypt is None and not _loaded) or "\0" in config.bus.data:
        return
    folder = config.data_folder.resolve()
    if config.bus.encrypt is None:
        if is_on_disk:
            _loaded.pop(folder, None)
    elif is_on_disk or folder not in _loaded:
        _loaded[folder] = partial(_read_cipher, config.bus.encrypt, Secrets(config.secrets, config.folder))


@contextmanager
def running_with(data: Path, cipher: Cipher) -> Iterator[None]:
    """While the block runs, `find_cipher` gives this cipher for the data folder, whatever the files say meanwhile."""
    folder = data.resolve()
    if not cipher.is_on or folder in _running:
        yield
        return
    _running[folder] = cipher
    try:
        yield
    finally:
        del _running[folder]


def find_cipher(path: Path) -> Cipher:
    """The cipher for a data folder or for anything in it: of the bus that runs in this process, or else of the
    configuration that was loaded last. Raises SecretMissing."""
    if not _running and not _loaded:
        return NO_CIPHER
    path = path.resolve()
    folders = (path, *path.parents)
    if running := next((cipher for folder in folders if (cipher := _running.get(folder))), None):
        return running
    read = next((read for folder in folders if (read := _loaded.get(folder))), None)
    return NO_CIPHER if read is None else read()
