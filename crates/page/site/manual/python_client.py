"""Generates the reference of the Python client from its docstrings, as blocks of Markdown.

The sources are parsed and not imported, so that the manual does not need the client's dependencies.
"""
import ast
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[4] / 'clients/python/src/synod'
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def python_client():
    modules = {path.stem: ast.parse(path.read_text()) for path in sorted(PACKAGE.glob('*.py'))}
    definitions = {
        node.name: node
        for module in modules.values()
        for node in module.body
        if isinstance(node, (ast.ClassDef, *FUNCTIONS))
    }
    # The blocking classes only delegate to those for asyncio, which have the documentation.
    imports = [it for it in modules['__init__'].body if isinstance(it, ast.ImportFrom)]
    names = [alias.name for it in imports if it.module != '_blocking' for alias in it.names]
    exported = [definitions[name] for name in names if name in definitions]

    for node in sorted(exported, key=lambda node: node.name != 'AsyncClient'):
        yield f'## `{node.name}`'
        yield from function(node) if isinstance(node, FUNCTIONS) else class_of(node, definitions)


def class_of(node, definitions):
    yield ast.get_docstring(node)
    bases = [definitions[base.id] for base in node.bases if getattr(base, 'id', None) in definitions]
    members = [member for owner in [node, *bases] for member in owner.body]
    for member, following in zip(members, [*members[1:], None]):
        if isinstance(member, FUNCTIONS) and is_public(member):
            yield f'### `{node.name}.{member.name}`'
            yield from function(member)
        elif isinstance(member, ast.AnnAssign) and not member.target.id.startswith('_'):
            about = following.value.value if isinstance(following, ast.Expr) else ''
            yield f'- `{ast.unparse(member)}` {about}'


def is_public(method):
    is_constructor = method.name == '__init__' and ast.get_docstring(method)
    return is_constructor or not method.name.startswith('_')


def function(node):
    decorators = ''.join(f'@{ast.unparse(decorator)}\n' for decorator in node.decorator_list)
    keyword = 'async def' if isinstance(node, ast.AsyncFunctionDef) else 'def'
    signature = f'{keyword} {node.name}({ast.unparse(node.args)}) -> {ast.unparse(node.returns)}'
    yield f'```python\n{decorators}{signature}\n```'
    yield ast.get_docstring(node)
