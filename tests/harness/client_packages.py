# SPDX-License-Identifier: Apache-2.0
"""Makes the Python and TypeScript clients available to tests, without writing to the source tree."""

import os
import shutil
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from node import run
from programs import build, root

python_env = {"PYTHONPATH": f"{root}/clients/python"}


class TypeScriptPackage:
    """A copy of the compiled clients/typescript in the directory `work`."""

    def __init__(self, work, compiled=build / "tests/programs/typescript"):
        if not (compiled / "dist").is_dir():
            pytest.skip("the npm packages are missing; ./dev test --end-to-end installs them")
        self.path = shutil.copytree(compiled, f"{work}/typescript", symlinks=True)

    def tool(self, name, *arguments, status=0):
        return run(f"{self.path}/node_modules/.bin/{name}", *arguments, status=status)

    def write_document(self, program):
        """Saves the program's OpenAPI document and returns its path."""
        path = f"{self.path}/test/{os.path.basename(program)}.json"
        Path(path).write_text(run(program, "openapi"))  # Version 0.5 knows only this name.
        return path

    def compile(self, name, *programs):
        """Compiles test/NAME.ts with the types of `programs`, and returns the path of the script."""
        for document in map(self.write_document, programs):
            self.tool("openapi-typescript", document, "--output", document.removesuffix("json") + "d.ts")
        self.tool(
            "tsc",
            "--strict",
            "--skipLibCheck",
            "--module",
            "NodeNext",
            "--target",
            "ES2022",
            "--types",
            "node",
            "--typeRoots",
            f"{self.path}/node_modules/@types",
            f"{self.path}/test/{name}.ts",
        )
        return f"{self.path}/test/{name}.js"


class PageServer(ThreadingHTTPServer):
    """Serves a TypeScriptPackage to a browser, an empty page that can import it, and the result of `token()` at /token."""

    def __init__(self, package, port=0, token=str):
        super().__init__(("127.0.0.1", port), lambda *arguments: _PageHandler(*arguments, directory=package.path))
        self.url, self.token = f"http://127.0.0.1:{self.server_port}", token
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _PageHandler(SimpleHTTPRequestHandler):
    page = """<!doctype html><script type="importmap">{"imports": {"lockstep-client": "/dist/index.js"}}</script>"""

    def do_GET(self):
        if self.path not in ("/", "/token"):
            return super().do_GET()
        body = self.page if self.path == "/" else self.server.token()
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self):
        self.send_error(404)

    def log_message(self, *_):
        pass
