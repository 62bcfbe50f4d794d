"""Hides secrets and personal data in everything that is shown.

Begin with `masks.py`. It uses `named_fields.py` to find fields by their names, `secret_search.py` to find secrets by
their values, and `encodings.py` to see through escapes, charsets and Base64.
"""

from esb.message.masking.encodings import MAX_SEARCHED_BYTES, is_binary, is_packed, searchable_text, spellings_of
from esb.message.masking.masks import Mask, mask

__all__ = ["MAX_SEARCHED_BYTES", "Mask", "is_binary", "is_packed", "mask", "searchable_text", "spellings_of"]
