"""Generate the AST mutations that `mutants.py` tests.

Numbers, operators, conditions, calls and return values are mutated. Strings, logging calls and code outside functions
are not.
"""

import ast
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

PAIRS = (
    *((ast.Lt, ast.LtE), (ast.Gt, ast.GtE), (ast.Eq, ast.NotEq), (ast.In, ast.NotIn), (ast.Is, ast.IsNot)),
    *((ast.And, ast.Or), (ast.Add, ast.Sub), (ast.Mult, ast.Div), (ast.BitAnd, ast.BitOr), (ast.LShift, ast.RShift)),
)
OTHER: dict[type, Any] = dict(PAIRS) | {second: first for first, second in PAIRS} | {ast.FloorDiv: ast.Mult}


class Mutant(NamedTuple):
    file: str
    function: int  # index within the file
    change: int  # index within the function
    line: int


def functions(file: str) -> Iterator[tuple[Any, ast.Module]]:
    """Yield each function and method of a file, with a module that contains only that definition."""
    for top in ast.parse(Path(file).read_text()).body:
        for node in top.body if isinstance(top, ast.ClassDef) else [top]:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                alone: Any = ast.ClassDef(top.name, [], [], [node], []) if isinstance(top, ast.ClassDef) else node
                yield node, ast.Module([alone], [])


def mutate(function: Any) -> Iterator[ast.AST]:
    """Apply each mutation in place, yield the mutated node, then undo the mutation."""
    nodes = [node for statement in function.body for node in ast.walk(statement)]
    unused = [node.annotation for node in nodes if isinstance(node, ast.AnnAssign)]  # never evaluated
    unused += [node.value for node in nodes if isinstance(node, ast.keyword) and node.arg == "strict"]  # a safeguard
    left_out = {id(part) for node in unused for part in ast.walk(node)}
    for node in (node for node in nodes if id(node) not in left_out):
        for field, other in _changes(node):
            before = getattr(node, field)
            setattr(node, field, other)
            yield node
            setattr(node, field, before)


def made(mutant: Mutant) -> tuple[ast.AST, ast.Module]:
    """Return a mutant's changed node and a module that contains its function."""
    function, module = next(islice(functions(mutant.file), mutant.function, None))
    return next(islice(mutate(function), mutant.change, None)), ast.fix_missing_locations(module)


def _changes(node: ast.AST) -> Iterator[tuple[str, Any]]:
    """Yield (field, replacement) for each mutation of a node."""
    match node:
        case ast.Compare(ops=ops):
            yield from (("ops", [*ops[:n], OTHER[type(op)](), *ops[n + 1 :]]) for n, op in enumerate(ops))
        case ast.BoolOp(op=op) | ast.BinOp(op=op) | ast.AugAssign(op=op) if type(op) in OTHER:
            yield "op", OTHER[type(op)]()
        case ast.If(test=test) | ast.While(test=test) | ast.IfExp(test=test) if not isinstance(test, ast.Compare):
            yield "test", ast.UnaryOp(ast.Not(), test)
        case ast.Constant(value=bool() | int() | float() as value):
            yield "value", not value if isinstance(value, bool) else value + 1
        case ast.Return(value=ast.AST() as value) if ast.unparse(value) != "None":
            yield "value", ast.Constant(None)
        case ast.Expr(value=ast.Call(func=called)) if not ast.unparse(called).startswith("log."):
            yield "value", ast.Constant(None)
