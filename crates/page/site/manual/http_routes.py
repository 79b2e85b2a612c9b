"""Generates the reference of the HTTP routes from the OpenAPI document, as blocks of Markdown."""
import json
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]


def routes():
    api = json.loads((ROOT / 'crates/host/server/schema/openapi.json').read_text())
    operations = {
        f'{method.upper()} {path}': operation
        for path, methods in api['paths'].items()
        for method, operation in methods.items()
    }
    yield '## Routes'
    yield table(['route', 'purpose'], [(link(name), it['summary']) for name, it in operations.items()])
    for name, operation in operations.items():
        yield f'### `{name}`'
        yield from route(operation)

    yield '## Common responses'
    for name, response in api['components']['responses'].items():
        yield f'### `{name}`'
        yield f'{response["description"]} Body: {body(response)}.'

    yield '## Types'
    for name, schema in api['components']['schemas'].items():
        yield f'### `{name}`'
        yield re.sub(r'\n(?=`[^`]+`: )', '\n- ', schema.get('description', ''))
        yield fields(schema) or f'Type: {type_of(schema)}.'


def route(operation):
    yield f'{operation["summary"]}. {operation.get("description", "")}'.strip()
    yield f'Requires: {operation["x-needs"]}.'
    yield table(['parameter', 'in', 'type', 'description'], [
        (label(it['name'], it.get('required')), it['in'], type_of(it['schema']), it['description'])
        for it in operation['parameters']
    ])

    if request := operation.get('requestBody'):
        yield f'Request body: {body(request)}.'
        if example := request['content'].get('application/json', {}).get('example'):
            yield f'```json\n{json.dumps(example)}\n```'

    rows = []
    for status, response in operation['responses'].items():
        description = type_of(response) if '$ref' in response else response['description']
        rows.append((status.replace('default', 'other'), body(response), description))
    yield table(['status', 'body', 'description'], rows)


def fields(schema):
    return table(['field', 'type', 'description'], [
        (label(name, name in schema.get('required', [])), type_of(field), field.get('description', ''))
        for name, field in schema.get('properties', {}).items()
    ])


def body(message):
    contents = message.get('content', {}).items()
    return ' or '.join(type_of(it['schema']) if 'json' in kind else f'`{kind}`' for kind, it in contents)


def type_of(schema):
    if schema is True:
        return 'any'
    if '$ref' in schema:
        return link(schema['$ref'].split('/')[-1])
    if 'enum' in schema:
        return ' or '.join(f'`{json.dumps(value)}`' for value in schema['enum'])
    if choices := schema.get('anyOf') or schema.get('oneOf'):
        return ' or '.join(map(type_of, choices))

    kind = schema.get('type', 'any')
    if isinstance(kind, list):
        return ' or '.join(type_of({**schema, 'type': one}) for one in kind)
    if kind == 'array':
        return f'array of {type_of(schema.get("items", True))}'
    if kind == 'object' and 'properties' in schema:
        return '{' + ', '.join(f'`{name}`: {type_of(it)}' for name, it in schema['properties'].items()) + '}'
    if kind == 'object' and schema.get('additionalProperties'):
        return f'map of {type_of(schema["additionalProperties"])}'
    return kind


def label(name, is_required):
    return f'`{name}` (required)' if is_required else f'`{name}`'


def link(heading):
    anchor = re.sub(r'[^\w -]', '', heading.lower()).replace(' ', '-')
    return f'[`{heading}`](#{anchor})'


def table(headings, rows):
    def line(cells):
        return '| ' + ' | '.join(cell.replace('\n', ' ').replace('|', '\\|') for cell in cells) + ' |'

    return '\n'.join([line(headings), '|---' * len(headings) + '|', *map(line, rows)]) if rows else ''
