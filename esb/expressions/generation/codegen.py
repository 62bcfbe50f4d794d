"""Generates the Python function of a checked expression.

Each part that can fail has its own line, so that the line number of a traceback names the part. For speed a field is
read by plain subscription, a comparison with a literal uses Python's operator where the types allow it, and an error
message is built only after an error (see `error_mapping`).
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any, Final

from esb.errors import BudgetExceeded, ExpressionError, NotReady, StepTimeout
from esb.expressions import operators, repetitions, selectors
from esb.expressions import tree_access as access
from esb.expressions.checks.operator_types import is_cel_arithmetic, meaning_of_plus
from esb.expressions.evaluation_trace import leaves_of
from esb.expressions.generation import (
    call_codegen,
    comparison_codegen,
    inline_code,
    invariants,
    path_codegen,
    presence_codegen,
    selector_codegen,
    value_codegen,
)
from esb.expressions.generation import repetition_codegen as repeated
from esb.expressions.generation.macro_codegen import compile_macro
from esb.expressions.library.argument_conversion import call_converted
from esb.expressions.library.functions import Function
from esb.expressions.missing_fields import choose_error
from esb.expressions.no_value import NoValue, has_no_text, none_if_absent
from esb.expressions.number_texts import compile_as_text
from esb.expressions.running_part import GeneratedLine
from esb.expressions.syntax.syntax_tree import (
    Call,
    Constant,
    Index,
    ListLiteral,
    Logic,
    Macro,
    MapLiteral,
    Name,
    Select,
    Ternary,
)
from esb.expressions.value_arithmetic import CEL_FUNCTIONS, negate_value
from esb.expressions.value_comparisons import truth_of
from esb.expressions.values import NONE, DoubleLiteral, Optional
from esb.message.values.value_rules import has_no_value, key_of
from esb.message.xml.element_text import operand_text

CODE_FILE_NAME: Final = "<expression>"
NEVER_ABSORBED: Final = (BudgetExceeded, StepTimeout, NotReady, MemoryError)
"""Errors that && and || never absorb."""
_MAX_BLOCKS: Final = 10
"""Nested blocks in one function. Python allows 20. A deeper part becomes its own function."""
_MAX_OPERAND_BLOCKS: Final = 14
"""The same limit for paths and calls, which have blocks for their absent operands."""
_VALUE_FUNCTIONS: Final = (
    call_converted,
    choose_error,
    has_no_text,
    has_no_value,
    negate_value,
    none_if_absent,
    truth_of,
)
_CALLED_MODULES: Final = (access, operators, repetitions, selectors, invariants)
_NAMESPACE: Final[Mapping[str, Any]] = {
    "__builtins__": {},
    **{function.__name__: function for module in _CALLED_MODULES for function in module.FUNCTIONS},
    **inline_code.NAMESPACE,
    **{function.__name__: function for function in _VALUE_FUNCTIONS},
    "Meter": operators.Meter,
    "ExpressionError": ExpressionError,
    "NoValue": NoValue,
    "len": len,
    "isinstance": isinstance,
    "key_of": key_of,
    "NAMED_BY_KEY": frozenset((Decimal, float, date)),
    "ALWAYS_FILLED": frozenset((int, Decimal, bool)),
    **{kind.__name__: kind for kind in (Exception, type, str, int, list, dict, bool, Decimal, Optional)},
    "NONE": NONE,
    "operand_text": operand_text,
    "NEVER_ABSORBED": NEVER_ABSORBED,
}


class ExpressionCompiler:
    """Generates the functions of one expression.

    `value` returns a Python expression for a node's value, which may be used once. `atom` returns a name or a literal.
    """

    def __init__(self, functions: Mapping[str, Function]) -> None:
        self.namespace: dict[str, Any] = dict(_NAMESPACE)
        self.module_lines: list[GeneratedLine] = []
        self.locals: dict[str, str] = {}
        self.paths: dict[str, repeated.Names] = {}
        """The path that the value of a variable comes from, by its Python name."""
        self.body_fields: frozenset[str] = frozenset()
        self.missing_depth: int | None = None
        """The loop depth of the `default()` or `optional()` whose operand is being generated."""
        self.is_condition = False
        self.is_strict = False
        self.allows_empty = False
        self.allows_absent = False
        self.deciding: frozenset[int] = frozenset()
        self.exact_optionals: set[int] = set()
        self.records: set[int] = set()
        self.compared_sizes: dict[int, int] = {}
        self.scope = "s"
        self.loop_depth = 0
        self._meter_uses = 0
        self.changing: frozenset[str] = frozenset()
        """The variables that differ each time that the lines added from now on are run."""
        self._invariants: dict[int, frozenset[str]] = {}
        self._uses_memo = False
        self.functions = functions
        self._leaf_bits: dict[int, int] = {}
        self._lines: list[GeneratedLine] = []
        self._indent = 1
        self._blocks = 0
        self._count = 0
        self._skip: path_codegen.Skip | None = None

    def program_source(self, tree: Any, first_bit: int | None = None) -> str:
        """The source of a module whose `run(s)` evaluates the expression. With `first_bit` it returns a pair: the
        value, and a bit for each leaf that was true, numbered from there."""
        if first_bit is not None:
            self._leaf_bits = {id(node): 1 << number for number, node in enumerate(leaves_of(tree), first_bit)}
        self._begin(tree)
        result = self._record_leaf(tree, self.value(tree))
        self.add_line(f"return {result}" if first_bit is None else f"return {result}, b")
        if first_bit is not None:
            self._lines.insert(0, GeneratedLine(" b = 0"))
        return self.module_source()

    def treat_as_condition(self, tree: Any) -> None:
        """Compiles the tree as a condition: a test of a field without a value raises MissingField instead of giving
        false, wherever that error has the effect of false.
        """
        self.is_condition = True
        self.deciding = value_codegen.deciding_tests(tree)

    def _begin(self, tree: Any) -> None:
        self.body_fields = frozenset(repeated.body_fields(tree))
        self.records = set(presence_codegen.find_records(tree))
        self.compared_sizes = dict(repeated.compared_sizes(tree))
        self._invariants = invariants.invariant_parts(tree, self.functions, self.changing)

    def module_source(self) -> str:
        """The source of a module whose `run(s)` has the lines added so far."""
        if self._meter_uses:
            self._lines.insert(0, GeneratedLine(" m = Meter(budget)"))
        self._add_function("def run(s):")
        return "\n".join(line.text for line in self.module_lines)

    def _add_function(self, head: str) -> None:
        start = [head, invariants.MEMO_LINE] if self._uses_memo else [head]
        self.module_lines += [*map(GeneratedLine, start), *self._lines]

    def metered_value(self, tree: Any) -> str:
        """Returns a name for the value of one of several expressions in a function. Each has its own step budget."""
        start = len(self._lines)
        earlier_uses = self._meter_uses
        self._begin(tree)
        name = self.named(tree)
        if self._meter_uses > earlier_uses:
            self._lines.insert(start, GeneratedLine(f"{' ' * self._indent}m.left = budget"))
        return name

    # -- lines

    def add_line(self, text: str, node: Any = None, base: str = "") -> None:
        """Adds a line. `node` is the part of the expression that may fail or guess there."""
        self._lines.append(GeneratedLine(" " * self._indent + text, node, base))

    def new_name(self, letter: str = "t") -> str:
        """Returns an unused name."""
        self._count += 1
        return f"{letter}{self._count}"

    def assign(self, text: str, node: Any, base: str = "") -> str:
        """Assigns the result of `text` to a new name and returns the name. `node` is the part that may fail."""
        name = self.new_name()
        self.add_line(f"{name} = {text}", node, base)
        return name

    def constant(self, value: Any) -> str:
        """Returns a name for a constant."""
        name = self.new_name("k")
        self.namespace[name] = value
        return name

    def memo(self) -> str:
        """Returns the name of the memo of values that are computed once."""
        self._uses_memo = True
        return "c"

    def meter(self) -> str:
        """Returns the name of the step meter."""
        self._meter_uses += 1
        return "m"

    @contextmanager
    def indented(self, text: str, *, block: bool = False) -> Iterator[None]:
        """Indents the lines under `text`. A `block` counts towards Python's limit of nested blocks."""
        self.add_line(text)
        self._indent += 1
        self._blocks += block
        yield
        self._indent -= 1
        self._blocks -= block

    def add_under(self, head: str, text: str, node: Any = None) -> None:
        """Generates a Python clause such as `if x:`, with the one line `text` as its body. If computing `text`
        generates lines itself, use `indented`.
        """
        with self.indented(head):
            self.add_line(text, node)

    def raise_stored(self, error: str, when: str) -> None:
        """Raises the error in a variable, if it has one and `when` holds. Either way it clears the variable: else error
        and frame would reference each other."""
        with self.indented(f"if {error} is not None:"):
            with self.indented(f"if {when}:"):
                self.add_under("try:", f"raise {error}")
                self.add_under("finally:", f"{error} = None")
            self.add_line(f"{error} = None")

    @contextmanager
    def guarded(self) -> Iterator[list[GeneratedLine]]:
        """Wraps the lines in a `try` if any of them may fail. The yielded list is not empty then."""
        outer, self._lines = self._lines, []
        self._indent += 1
        self._blocks += 1
        fails: list[GeneratedLine] = []
        yield fails
        self._indent -= 1
        self._blocks -= 1
        inner, self._lines = self._lines, outer
        if any(line.node is not None for line in inner):
            fails.append(inner[0])
            self.add_line("try:")
            self._lines += inner
            self.add_under("except NEVER_ABSORBED:", "raise")
        else:
            self._lines += [GeneratedLine(line.text[1:]) for line in inner]

    @contextmanager
    def skipped_if_absent(self, handle: Callable[[str], None] | None = None) -> Iterator[None]:
        """Lets an absent field skip the rest of the lines within, since raising takes ten times as long. `handle` adds
        the line that takes the code of its error. The caller must still catch that error: only plain cases skip."""
        is_worthwhile = handle is None or self.locals or self.changing  # else the tests of present fields cost more
        if not is_worthwhile or self._blocks > _MAX_BLOCKS // 2:
            yield
            return
        outer = self._skip
        with self.indented("while True:", block=True):
            self._skip = path_codegen.Skip(self._blocks, handle)
            yield
            self.add_line("break")
        self._skip = outer

    @property
    def skip(self) -> path_codegen.Skip | None:
        """The enclosing `skipped_if_absent` block, which the next generated line may leave by `break` if a field is
        absent. None without such a block, or if a loop or a handler of errors is in between.
        """
        return self._skip if self._skip is not None and self._skip.blocks == self._blocks else None

    @contextmanager
    def bound(self, names: Mapping[str, str], scope: str = "") -> Iterator[None]:
        """Maps variables to Python names for the lines within. `scope` replaces the scope that is passed to functions
        with `wants_scope`; variables of a macro are in no scope."""
        before = self.locals, self.scope
        self.locals, self.scope = {**self.locals, **names}, scope or self.scope
        yield
        self.locals, self.scope = before

    # -- nodes

    def atom(self, node: Any) -> str:
        """Returns a name or a literal for the node's value."""
        text = self.value(node)
        if text.isidentifier() or isinstance(node, Constant):
            return text
        return self.assign(text, None)

    def named(self, node: Any) -> str:
        """Returns a name for the node's value, for a literal too: Python warns about `1["a"]` and `1 is None`."""
        return self.constant(node.value) if isinstance(node, Constant) else self.atom(node)

    def value(self, node: Any) -> str:
        """Generates the lines of a node, and returns a Python expression for its value that cannot fail.

        Use it once.
        """
        return self._once(node, lambda: self._value(node)) if id(node) in self._invariants else self._value(node)

    def matches(self, node: Any, *, may_be_absent: bool) -> str:
        """Returns a name for the list of all matches of a path with selectors."""
        return self._once(node, lambda: selector_codegen.compile_list(self, node, may_be_absent=may_be_absent))

    def _once(self, node: Any, compute: Callable[[], str]) -> str:
        variables = self._invariants.pop(id(node), None)
        if variables is None or self._blocks > _MAX_BLOCKS:
            return compute()
        return invariants.compile_once(self, node, variables, compute)

    def _value(self, node: Any) -> str:
        if self._blocks >= _MAX_OPERAND_BLOCKS and isinstance(node, (Select, Index, Call)):
            return self._nested_function(node)
        if isinstance(node, (Select, Index)):
            path = selector_codegen.compile_path(self, node)
            if path:
                return path
        match node:
            case Constant():
                return self._constant(node.value)
            case Name():
                return self._name(node)
            case Select() | Index():
                return path_codegen.compile_step(self, node)
            case Call():
                return self._call(node)
            case ListLiteral():
                return self._list(node)
            case MapLiteral():
                return self._map(node)
        if self._blocks >= _MAX_BLOCKS or self._indent > 4 * _MAX_BLOCKS:
            return self._nested_function(node)
        match node:
            case Logic():
                return self._logic(node)
            case Ternary():
                return self._ternary(node)
            case Macro():
                return compile_macro(self, node)
        raise AssertionError(node)

    def _nested_function(self, node: Any) -> str:
        """Moves a part that is nested too deeply into its own function."""
        name = self.new_name("p")
        outer = self._lines, self._indent, self._blocks, self._skip
        self._skip = None
        self._lines = []
        self._indent = 1
        self._blocks = 0
        result = self.value(node)
        self.add_line(f"return {result}")
        parameters = ", ".join(dict.fromkeys(["s", self.scope, self.meter(), *self.locals.values()]))
        self._add_function(f"def {name}({parameters}):")
        self._lines, self._indent, self._blocks, self._skip = outer
        return self.assign(f"{name}({parameters})", node)

    def _constant(self, value: Any) -> str:
        if value is None or type(value) in (bool, str):
            return repr(value)
        if type(value) is int:
            return str(value) if value >= 0 else f"({value})"
        return self.constant(value)

    def exact_atom(self, node: Any) -> str:
        """Like `atom`, but a double literal keeps its written digits."""
        if isinstance(node, Constant) and node.digits is not None and type(node.value) is float:
            return self.constant(DoubleLiteral(node.digits))
        return self.atom(node)

    def scalar(self, node: Any, *, exact: bool = False) -> str:
        """Like `atom` or `exact_atom`, where a single value is wanted: an XML element with attributes is its text."""
        name = self.exact_atom(node) if exact else self.atom(node)
        if node.type != "dyn" or isinstance(node, Constant):
            return name
        return self.assign(f"operand_text({name}) if type({name}) is dict else {name}", None)

    def _name(self, node: Name) -> str:
        if node.name in self.locals:
            return self.locals[node.name]
        return self.assign(f"s[{node.name!r}]", node)

    def owner(self, node: Select) -> str:
        """Generates the code for the `a` of a field access `a.b`, and returns its Python name or literal."""
        return path_codegen.compile_owner(self, node)

    def _list(self, node: ListLiteral) -> str:
        items = f"[{', '.join([self.atom(item) for item in node.items])}]"
        if not node.optional:
            return items
        return self.assign(f"build_list({items}, {self.constant(frozenset(node.optional))})", node)

    def _map(self, node: MapLiteral) -> str:
        keys = [key.value for key, _ in node.entries if isinstance(key, Constant) and type(key.value) is str]
        pairs = [(self._entry_key(key), self.atom(value)) for key, value in node.entries]
        if len(set(keys)) == len(node.entries) and not node.optional:
            return f"{{{', '.join(f'{key}: {value}' for key, value in pairs)}}}"
        entries = "".join(f"({key}, {value}), " for key, value in pairs)
        return self.assign(f"build_map(({entries}), {self.constant(frozenset(node.optional))})", node)

    def _entry_key(self, node: Any) -> str:
        """Generates the key of an entry of a map. A decimal or a day of the message is normalised by `key_of`."""
        name = self.scalar(node)
        if node.rules is None or node.type not in ("dyn", "decimal", "day"):
            return name
        return self.assign(f"key_of({name}) if type({name}) in NAMED_BY_KEY else {name}", node)

    def _call(self, node: Call) -> str:
        if node.name in CEL_FUNCTIONS:
            return self._arithmetic(node)
        if node.name == "!":
            return f"(not {self.condition(node.arguments[0])})"
        if node.name == "-_" and node.rules is not None and not is_cel_arithmetic(node):
            return self.assign(f"negate_value({self.scope}, {self.scalar(node.arguments[0])})", node)
        if node.name == "-_":
            return self.assign(f"negate({self.scalar(node.arguments[0], exact=True)})", node)
        if node.name in value_codegen.COMPARISONS and node.rules is None:
            return comparison_codegen.compile_comparison(self, node)
        if node.name in value_codegen.COMPARISONS:
            return value_codegen.compile_comparison(self, node)
        return call_codegen.compile_call(self, node, self.functions.get(node.name))

    def _arithmetic(self, node: Call) -> str:
        if node.name == "+" and "list" in (argument.type for argument in node.arguments):
            left, right = (repeated.listed(self, argument, kind="list") for argument in node.arguments)
        else:
            left, right = (self.scalar(argument, exact=True) for argument in node.arguments)
            if node.name == "+" and node.rules is not None and meaning_of_plus(*node.arguments) == "texts":
                left, right = map(partial(compile_as_text, self), node.arguments, (left, right))
        made = value_codegen.compile_calculation(self, node, left, right)
        sized = self.loop_depth and node.name == "+" and node.type in ("dyn", "string", "bytes", "list")
        if sized:
            made = f"{self.meter()}.charge_size({made})"
        return self.assign(inline_code.with_joined_texts(node, [left, right], made, is_sized=bool(sized)), node)

    # -- conditions

    def condition(self, node: Any) -> str:
        """Returns a name for a value that is checked to be true or false."""
        if node.type == "bool":
            return self._record_leaf(node, self.value(node))
        name = self.assign(value_codegen.truth_operand(self, node), None)
        with self.indented(f"if {name} is not True and {name} is not False:"):
            truth = name if node.rules is None else f"truth_of({name})"
            self.add_line(f"{name} = require_bool({truth})", node)
        return self._record_leaf(node, name)

    def _record_leaf(self, node: Any, text: str) -> str:
        """Generates a line that records in a bit whether a sub-condition was true, so that the result can be explained.

        Returns code for the same value as `text`. Adds nothing if the node is no recorded sub-condition.
        """
        bit = self._leaf_bits.get(id(node))
        if bit is None:
            return text
        name = text if text.isidentifier() else self.assign(text, None)
        self.add_under(f"if {name} is True:", f"b |= {bit}")
        return name

    def _logic(self, node: Logic) -> str:
        """Generates a chain of `&&` or `||`, and returns the name of its result.

        An error in one part is raised only when no other part decides (cel-spec, logical operators).
        """
        result = self.new_name("r")
        error = self.new_name("x")
        undecided = result if node.operator == "&&" else f"not {result}"
        neutral = "True" if node.operator == "&&" else "False"
        start = len(self._lines)
        absorbed = self._logic_part(node.parts[0], result, error, neutral)
        for part in node.parts[1:]:
            with self.indented(f"if {undecided}:"):
                absorbed |= self._logic_part(part, result, error, neutral)
        if absorbed:
            self._lines.insert(start, GeneratedLine(f"{' ' * self._indent}{error} = None"))
            self.raise_stored(error, when=undecided)
        return result

    def _logic_part(self, part: Any, result: str, error: str, neutral: str) -> bool:
        with self.guarded() as fails:
            self.add_line(f"{result} = {self.condition(part)}")
        if fails:
            with self.indented("except Exception as e:"):
                if self.is_condition:
                    test = self.constant(None if self.is_strict else part)
                    self.add_line(f"{error} = choose_error({error}, map_error(e, s), s, {test}, {neutral})")
                else:
                    self.add_line(f"if {error} is None: {error} = e")
                self.add_line(f"{result} = {neutral}")
        return bool(fails)

    def _ternary(self, node: Ternary) -> str:
        result = self.new_name("r")
        condition = self.condition(node.condition)
        with self.indented(f"if {condition}:"):
            self.add_line(f"{result} = {self._record_leaf(node.yes, self.value(node.yes))}")
        with self.indented("else:"):
            self.add_line(f"{result} = {self._record_leaf(node.no, self.value(node.no))}")
        return result
