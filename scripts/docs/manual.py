# SPDX-License-Identifier: Apache-2.0
"""MkDocs hooks that make a site of the repository's Markdown, which is written for GitHub.

The site has the files of docs/ at its top. Any other file or folder that a page links to gets a page under
repository/. MkDocs' own parser reads lists differently from GitHub, so a CommonMark parser renders the pages."""

import os
import re
import shutil
from pathlib import Path
from urllib.parse import urlsplit

import pygments
from markdown_it import MarkdownIt
from markdown_it.token import Token
from mkdocs.exceptions import PluginError
from mkdocs.structure.toc import get_toc
from pygments.formatters import HtmlFormatter
from pygments.lexers import TextLexer, get_lexer_by_name
from pygments.util import ClassNotFound

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
DOCS = ROOT / "docs"
CONTENTS = DOCS / "README.md"
IMAGE_SUFFIXES = {".jpg", ".png", ".svg"}
# The languages that Pygments knows by another name, or for which it has only a similar one.
LANGUAGES = {"build": "meson", "fbs": "protobuf", "h": "c", "hpp": "cpp", "mjs": "js", "service": "ini", "yml": "yaml"}

parser = MarkdownIt("commonmark").enable(["table", "strikethrough"])
pages = {}  # The tokens of each page, by its name in MkDocs.


def name_of(source):
    """Returns the name in MkDocs of a file or folder of the repository."""
    name = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "repository" / source.relative_to(ROOT)
    if source.name == "README.md":
        name = name.with_name("index.md")
    elif source.is_dir() or source.suffix not in {".md", *IMAGE_SUFFIXES}:
        name = f"{name}.md"
    return str(name).replace("/.", "/dot-")  # MkDocs ignores hidden files.


def markdown_of(source):
    """Returns the text of a page, or makes a page that lists a folder or shows a source file."""
    if source.suffix == ".md":
        return source.read_text()
    title = f"# {source.relative_to(ROOT)}\n\n"
    if source.is_dir():
        names = sorted(path.name for path in source.iterdir() if path.name not in ("__pycache__", "node_modules"))
        return title + "".join(f"* [`{name}`]({source.name}/{name})\n" for name in names)
    return f"{title}``````{source.suffix[1:]}\n{source.read_text()}\n``````"


def local_links(source, tokens):
    """Yields the token, the attribute and the target file of each link or image that leads to another file."""
    for block in tokens:
        for token in block.children or []:
            attribute = "src" if token.type == "image" else "href"
            url = urlsplit(token.attrs.get(attribute, ""))
            if url.scheme or not url.path:
                continue
            target = (source.parent / url.path).resolve()
            if not target.exists() or not target.is_relative_to(ROOT):
                raise PluginError(f"{source.relative_to(ROOT)} links to {url.path}, which is not in the repository")
            yield token, attribute, target


def add_file(source, directory):
    """Adds a file to the directory that MkDocs reads, together with all that it links to."""
    staged = directory / name_of(source)
    if staged.exists():
        return
    staged.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix in IMAGE_SUFFIXES:
        shutil.copy(source, staged)
        return
    text = markdown_of(source)
    # MkDocs gets only the title. The hooks below supply the rest.
    settings = "" if source.suffix == ".md" else "---\nis_source: true\nhide: [toc]\n---\n"
    staged.write_text(settings + text.partition("\n")[0])
    tokens = parser.parse(text)
    pages[name_of(source)] = tokens
    for token, attribute, target in local_links(source, tokens):
        add_file(target, directory)
        path = re.sub(r"\.md$", ".html", os.path.relpath(directory / name_of(target), staged.parent))
        token.attrs[attribute] = urlsplit(token.attrs[attribute])._replace(path=path).geturl()


def navigation():
    """Returns a section for each heading of docs/README.md, with the list items that start with a link."""
    sections = [{"Overview": name_of(CONTENTS)}]
    listed = {CONTENTS}
    for heading, body in re.findall(r"(?ms)^## (.+?)$(.*?)(?=^## |\Z)", CONTENTS.read_text()):
        entries = []
        for title, link in re.findall(r"(?m)^(?:\*|\d+\.) \[(.+?)\]\(([^)#]+)\)", body):
            source = (DOCS / link).resolve()
            listed.add(source)
            entries.append({title: name_of(source)})
        if heading == "Reference":
            entries.insert(0, {"C++ and C API": "api/index.html"})
        if entries:
            sections.append({heading: entries})
    unlisted = sorted(str(page.relative_to(ROOT)) for page in DOCS.rglob("*.md") if page not in listed)
    if unlisted:
        raise PluginError(f"docs/README.md does not list {', '.join(unlisted)}; add a list item for each page")
    return sections


def add_anchors(tokens):
    """Gives each heading the anchor that it has on GitHub. Returns the tree of headings."""
    parents = [{"level": 0, "children": []}]
    slugs = []
    for opening, inline in zip(tokens, tokens[1:]):
        if opening.type != "heading_open":
            continue
        title = "".join(child.content for child in inline.children)
        slug = re.sub(r"[^\w -]", "", title).lower().replace(" ", "-")
        anchor = f"{slug}-{slugs.count(slug)}" if slug in slugs else slug
        slugs.append(slug)
        opening.attrs["id"] = anchor
        inline.children.append(Token("html_inline", "", 0, content=f'<a class="headerlink" href="#{anchor}"></a>'))
        heading = {"level": int(opening.tag[1]), "id": anchor, "name": title, "children": []}
        while parents[-1]["level"] >= heading["level"]:
            parents.pop()
        parents[-1]["children"].append(heading)
        parents.append(heading)
    return parents[0]["children"]


def render_code(_renderer, tokens, index, *_):
    language = tokens[index].info.partition(" ")[0]
    try:
        lexer = get_lexer_by_name(LANGUAGES.get(language, language))
    except ClassNotFound:
        lexer = TextLexer()
    return pygments.highlight(tokens[index].content, lexer, HtmlFormatter(wrapcode=True))


def on_config(config):
    directory = Path(config["docs_dir"])
    parser.add_render_rule("fence", render_code)
    add_file(CONTENTS, directory)
    add_file(DOCS / config["theme"]["logo"], directory)
    shutil.copy(HERE / "manual.css", directory)
    config["nav"] = navigation()


def render(page):
    tokens = pages[page.file.src_uri]
    page.toc = get_toc(add_anchors(tokens))
    return parser.renderer.render(tokens, parser.options, {})


def on_page_content(title, page, **_):
    return title if page.meta.get("is_source") else render(page)


def on_page_context(_context, page, **_):
    """Renders source code only now, after the search plugin has indexed the page."""
    if page.meta.get("is_source"):
        page.content = render(page)
