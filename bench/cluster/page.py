# SPDX-License-Identifier: Apache-2.0
"""Collects tables and plots in report.html, which needs no other file."""

import base64
from html import escape

from report import Report, cell_text

HEAD = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>lockstep cluster benchmark</title>
<style>
body { font-family: sans-serif; max-width: 900px; margin: 2em auto }
table { border-collapse: collapse; width: 100% }
th, td { border-bottom: 1px solid #ccc; padding: 0.3em 0.6em; text-align: right }
th:first-child, td:first-child { text-align: left }
p { white-space: pre-line }
img { width: 100%; margin-top: 1em }
</style>
<h1>lockstep cluster benchmark</h1>
"""


def row_html(tag, cells):
    return "<tr>" + "".join(f"<{tag}>{escape(cell_text(cell))}</{tag}>" for cell in cells) + "</tr>\n"


class Page(Report):
    def __init__(self, directory):
        super().__init__(directory)
        self._parts = []

    def section(self, title, text, header, rows, is_first=False):
        """Prints and saves a table, and adds it to the page."""
        self.table(title, header, rows)
        print(flush=True)

        table = row_html("th", header) + "".join(row_html("td", row) for row in rows)
        part = f"<h2>{escape(title)}</h2>\n<p>{escape(text)}</p>\n<table>\n{table}</table>"
        self._parts.insert(0 if is_first else len(self._parts), part)

    def write(self):
        self.path("report", "html").write_text(HEAD + "\n".join(self._parts) + "\n", encoding="utf-8")

    def _plot(self, subject, title, *arguments):
        super()._plot(subject, title, *arguments)

        image = self.path(subject, "svg")
        if image.exists():
            encoded = base64.b64encode(image.read_bytes()).decode()
            self._parts.append(f'<img alt="{escape(title)}" src="data:image/svg+xml;base64,{encoded}">')
