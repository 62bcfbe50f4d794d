"""Turns the text of an expression into a syntax tree. Read `lexer.py`, `parser.py`, `syntax_tree.py` and
`macros.py`."""
