"""The expression language: CEL (github.com/google/cel-spec) without protobuf.

`Environment.compile` turns a text into an `ExpressionProgram`, which is evaluated on plain trees and never copies them.
Begin with `environment.py` and `program.py`. Then follow a text through `syntax/` (parsing), `checks/` (type checking)
and `generation/` (Python code). The generated code calls the functions in `library/`, and the operators and value rules
in this folder.
"""

from esb.expressions.environment import Environment
from esb.expressions.program import ExpressionProgram, TemplateProgram
from esb.expressions.syntax.syntax_tree import ExpressionFinding, ExpressionProblems

__all__ = ["Environment", "ExpressionFinding", "ExpressionProblems", "ExpressionProgram", "TemplateProgram"]
