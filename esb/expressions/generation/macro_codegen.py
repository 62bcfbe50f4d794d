"""Generates macros: loops over lists and maps, and names for values."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, Protocol

from msgspec.structs import replace

from esb.expressions.generation import presence_codegen
from esb.expressions.generation import repetition_codegen as repeated
from esb.expressions.syntax.macros import FOLDS
from esb.expressions.syntax.syntax_tree import Macro, only_copies
from esb.expressions.values import KeyedMap


class MacroCompiler(presence_codegen.PresenceCompiler, Protocol):
    """The methods of ExpressionCompiler that macros use."""

    def condition(self, node: Any) -> str: ...

    def raise_stored(self, error: str, when: str) -> None: ...

    def bound(self, names: Mapping[str, str]) -> AbstractContextManager[None]: ...


def compile_macro(compiler: MacroCompiler, node: Macro) -> str:
    """Returns the value of a macro."""
    return _COMPILERS.get(node.name, _collecting_loop)(compiler, node)


def _bind(compiler: MacroCompiler, node: Macro) -> str:
    variable = compiler.new_name("v")
    compiler.add_line(f"{variable} = {compiler.value(node.operand)}")
    compiler.paths[variable] = repeated.path_of(node.operand, repeated.known_paths(compiler))
    with compiler.bound({node.variables[0]: variable}):
        return compiler.value(node.arguments[0])


def _opt_map(compiler: MacroCompiler, node: Macro) -> str:
    result = compiler.new_name("r")
    variable = compiler.new_name("v")
    operand = compiler.assign(f"require_optional({compiler.value(node.operand)})", node.operand)
    with compiler.indented(f"if {operand}.has_value:"):
        compiler.add_line(f"{variable} = {operand}.value")
        compiler.paths[variable] = repeated.path_of(node.operand, repeated.known_paths(compiler))
        with compiler.bound({node.variables[0]: variable}):
            value = compiler.value(node.arguments[0])
        made = f"Optional(True, {value})" if node.name == "optMap" else f"require_optional({value})"
        compiler.add_line(f"{result} = {made}", node.arguments[0])
    compiler.add_under("else:", f"{result} = NONE")
    return result


def _loop_head(compiler: MacroCompiler, node: Macro) -> tuple[str, dict[str, str], str]:
    """Returns the `for` line of the loop, the names of its variables, and the value that it walks."""
    if node.name in FOLDS:
        node = replace(node, variables=node.variables[1:], arguments=node.arguments[1:])
    names = {variable: compiler.new_name("v") for variable in node.variables}
    items_function = "loop_items" if len(names) == 1 else "loop_pairs"
    if node.name == "transformMap":
        operand = compiler.assign(compiler.value(node.operand), None)
    else:  # `all` of nothing is true, which a message without the list must not become
        use = {**repeated.loop_use(node), "only_copies": only_copies(node)}
        if node.name in FOLDS and not use["as_key"]:
            use["kind"] = "list"
        operand = repeated.listed(compiler, node.operand, may_be_absent=node.name != "all", **use)
    repeated.refuse_several(compiler, node.operand, "None")
    items = compiler.assign(f"{items_function}({operand}, {compiler.meter()})", node.operand)
    item_names = repeated.item_path_of(node.operand, repeated.known_paths(compiler))
    is_of_map = node.name == "transformMap" and item_names
    compiler.paths[names[node.variables[-1]]] = (*item_names[:-1], "") if is_of_map else item_names
    return f"for {', '.join(names.values())} in {items}:", names, operand


@contextmanager
def _loop_body(compiler: MacroCompiler, head: str, names: Mapping[str, str]) -> Iterator[None]:
    """Puts the lines that are added meanwhile into the loop, where they see its variables."""
    compiler.loop_depth += 1
    with compiler.indented(head, block=True), compiler.bound(names):
        yield
    compiler.loop_depth -= 1


def _searching_loop(compiler: MacroCompiler, node: Macro) -> str:
    """Generates the loop of `all` or `exists`, which stops at the item that decides.

    An error is raised only when no item decides.
    """
    result = compiler.new_name("r")
    error = compiler.new_name("x")
    held = compiler.new_name("r")
    every = node.name == "all"
    head, names, _ = _loop_head(compiler, node)
    compiler.add_line(f"{result} = {every}")
    compiler.add_line(f"{error} = None")
    with _loop_body(compiler, head, names):
        with compiler.guarded() as fails:
            compiler.add_line(f"{held} = {compiler.condition(node.arguments[0])}")
        if fails:
            with compiler.indented("except Exception as e:"):
                if compiler.is_condition:
                    test = compiler.constant(None if compiler.is_strict else node.arguments[0])
                    compiler.add_line(f"{error} = choose_error({error}, map_error(e, s), s, {test}, {every})")
                else:
                    compiler.add_under(f"if {error} is None:", f"{error} = map_error(e, s)")
                compiler.add_line("continue")
        with compiler.indented(f"if {'not ' if every else ''}{held}:"):
            compiler.add_line(f"{result} = {not every}")
            compiler.add_line("break")
    if fails:
        compiler.raise_stored(error, when=result if every else f"not {result}")
    return result


def _folding_loop(compiler: MacroCompiler, node: Macro) -> str:
    """Generates the loop of `reduce` or `accumulate`.

    `reduce` gives the last result, `accumulate` the result after each item.
    """
    so_far = compiler.new_name("v")
    results = compiler.new_name("r")
    head, names, _ = _loop_head(compiler, node)
    compiler.add_line(f"{so_far}, {results} = {compiler.value(node.arguments[0])}, []")
    with _loop_body(compiler, head, {node.variables[0]: so_far, **names}):
        compiler.add_line(f"{so_far} = {compiler.value(node.arguments[1])}")
        if node.name == "accumulate":
            compiler.add_line(f"{results}.append({so_far})")
    return results if node.name == "accumulate" else so_far


def _collecting_loop(compiler: MacroCompiler, node: Macro) -> str:
    """Generates the loop of a macro that collects or counts items.

    These are `map`, `filter`, `exists_one`, `transformList`, `transformMap` and `transformMapEntry`.
    """
    result = compiler.new_name("r")
    head, names, operand = _loop_head(compiler, node)
    start = {"exists_one": "0", "transformMap": "{}", "transformMapEntry": "{}"}.get(node.name, "[]")
    compiler.add_line(f"{result} = {start}")
    with _loop_body(compiler, head, names):
        if node.name in ("filter", "exists_one") or len(node.arguments) == 2:
            compiler.add_under(f"if not {compiler.condition(node.arguments[0])}:", "continue")
        _collect_item(compiler, node, result, names)
    if node.name == "transformMap":
        compiler.add_line(f"if type({operand}) is {compiler.constant(KeyedMap)}: {result} = {operand}.alike({result})")
    return f"({result} == 1)" if node.name == "exists_one" else result


def _collect_item(compiler: MacroCompiler, node: Macro, result: str, names: dict[str, str]) -> None:
    first = next(iter(names.values()))
    match node.name:
        case "filter":
            compiler.add_line(f"{result}.append({first})")
        case "exists_one":
            compiler.add_line(f"{result} += 1")
        case "transformMap":
            compiler.add_line(f"{result}[{first}] = {compiler.value(node.arguments[-1])}")
        case "transformMapEntry":
            entries = compiler.value(node.arguments[-1])
            compiler.add_line(f"add_entries({result}, {entries}, {compiler.meter()})", node.arguments[-1])
        case _:
            compiler.add_line(f"{result}.append({compiler.value(node.arguments[-1])})")


_COMPILERS: Final[Mapping[str, Callable[[MacroCompiler, Macro], str]]] = frozendict(
    has=presence_codegen.compile_has,
    default=presence_codegen.compile_default,
    optional=presence_codegen.compile_optional,
    presence=presence_codegen.compile_presence,
    bind=_bind,
    optMap=_opt_map,
    optFlatMap=_opt_map,
    all=_searching_loop,
    exists=_searching_loop,
    reduce=_folding_loop,
    accumulate=_folding_loop,
)
