"""Builds the manual in target/site/manual with mdBook, and checks its links.

The lists in docs/README.md are the table of contents. Documents also link to other files of the repository,
which mdBook cannot follow. So those are copied into the book, and the manual needs no public address.
The references of the HTTP routes and of the Python client are generated here, below their introductions.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from http_routes import routes
from python_client import python_client

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
DOCS = ROOT / 'docs'
INDEX = DOCS / 'README.md'
GENERATED = {DOCS / 'reference/http-routes.md': routes, DOCS / 'reference/python.md': python_client}
IMAGES = ('.png', '.svg')
CODE_OR_LINK = re.compile(r'```.*?```|`[^`]*`|\[([^\[\]]*)\]\(([^)#:\s]+)(#[^)]*)?\)', re.S)


class Book:
    """The source directory that mdBook reads."""

    def __init__(self, directory):
        self.directory = directory
        self.chapters = {INDEX}

    def fill(self):
        summary = ['# Summary', '', '[Introduction](index.md)']
        for line in INDEX.read_text().splitlines():
            if line.startswith('## '):
                summary += ['', line[1:], '']
            elif entry := re.match(r'- \[(.*?)\]\((.*?)\)', line):
                chapter = (DOCS / entry[2]).resolve()
                self.chapters.add(chapter)
                summary.append(f'- [{entry[1]}]({self.place(chapter)})')
        self.write(Path('SUMMARY.md'), '\n'.join(summary).encode())

        for chapter in self.chapters:
            text = CODE_OR_LINK.sub(lambda match: self.relink(chapter, match), chapter.read_text())
            if generate := GENERATED.get(chapter):
                text += ''.join(f'\n{block}\n' for block in generate() if block)
            self.write(self.place(chapter), text.encode())

    def relink(self, chapter, match):
        """Returns a link as it must be in the book, and copies its target there."""
        text, name, anchor = match.groups('')
        if not name:
            return match[0]
        target = (chapter.parent / name).resolve()
        if target.is_dir():
            return f'{text} (`{target.relative_to(ROOT)}`)'
        if not target.exists():
            sys.exit(f'{chapter} links to {name}, which does not exist. Correct the link.')
        if target.suffix == '.md' and target not in self.chapters:
            sys.exit(f'{chapter} links to {name}, which is not in the manual. List it in {INDEX}.')
        if target.suffix in IMAGES:
            self.write(self.place(target), target.read_bytes())
        elif target not in self.chapters:
            # The byte order mark tells browsers the encoding, which simple hosts do not send.
            self.write(self.place(target), target.read_text().encode('utf-8-sig'))
        return f'[{text}]({os.path.relpath(self.place(target), self.place(chapter).parent)}{anchor})'

    def place(self, path):
        """Returns the path of a file in the book."""
        if path.is_relative_to(DOCS):
            place = path.relative_to(DOCS)
        else:
            # Hosts hide directories such as `.github`.
            place = Path('repository', *(part.lstrip('.') for part in path.relative_to(ROOT).parts))
        if path in self.chapters:
            return place.with_name('index.md') if path.name == 'README.md' else place
        # Browsers would download source files instead of showing them.
        return place if path.suffix in IMAGES else place.with_name(place.name + '.txt')

    def write(self, place, contents):
        path = self.directory / place
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(contents)


def run(*command):
    if code := subprocess.call(command):
        sys.exit(code)


output = ROOT / 'target/site/manual'
with tempfile.TemporaryDirectory() as temporary:
    Book(Path(temporary, 'src')).fill()
    shutil.copy(HERE / 'book.toml', temporary)
    shutil.copy(HERE / 'manual.css', temporary)
    Path(temporary, 'theme').mkdir()
    shutil.copy(ROOT / 'crates/page/lab/web/icon.svg', Path(temporary, 'theme/favicon.svg'))
    run(ROOT / 'docs/tools/mdbook', 'build', temporary, '--dest-dir', output)
run(ROOT / 'docs/tools/links', output)
