# SPDX-License-Identifier: Apache-2.0
"""usage: check_site.py DIRECTORY

Fails if a page links to a missing file or anchor, or loads a script, a style sheet or an image from another host."""

import os
import re
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page:
    """The generators quote every attribute, so patterns suffice. They are much faster than html.parser."""

    def __init__(self, path):
        text = path.read_text()
        self.anchors = {"", *re.findall(r' (?:id|name)="([^"]*)"', text)}
        self.links = set(re.findall(r'<(a|img|link|script)\b[^>]*?\s(?:href|src)="([^"]*)"', text))


def problems(site):
    pages = {str(path): Page(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for tag, link in sorted(page.links):
            url = urlsplit(link)
            if url.netloc and tag != "a":
                yield f"{path}: loads {link} from another host"
            if url.scheme or url.netloc:
                continue
            base = site if url.path.startswith("/") else os.path.dirname(path)
            target = os.path.normpath(f"{base}/{unquote(url.path)}") if url.path else path
            if not os.path.exists(target):
                yield f"{path}: cannot find the file of {link}"
            elif target in pages and unquote(url.fragment) not in pages[target].anchors:
                yield f"{path}: cannot find the anchor of {link}"


if __name__ == "__main__":
    sys.exit("\n".join(problems(Path(sys.argv[1]))) or 0)
