#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""A fake payment service that charges once for each Idempotency-Key. It declines amounts above 1,000."""

import argparse
import json
from http.server import BaseHTTPRequestHandler, HTTPServer


class PaymentService(HTTPServer):
    def __init__(self, port):
        super().__init__(("127.0.0.1", port), Handler)
        self.results = {}

    def charge(self, key, charge):
        if key not in self.results:
            self.results[key] = charge | {"approved": int(charge["amount"]) <= 1000}
        return self.results[key]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        charge = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        body = json.dumps(self.server.charge(self.headers["Idempotency-Key"], charge)).encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int)
    PaymentService(parser.parse_args().port).serve_forever()
