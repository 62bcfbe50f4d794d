"""Checks configuration text that comes from people without access to the machine.

`guard.py` limits the programs, secrets and files that a draft may name, and reads them with `outline.py`.
`hidden_texts.py` hides secrets from the editor.
"""
