# SPDX-License-Identifier: Apache-2.0
"""Presents a token to a node without a client library."""

import http.client
import socket
import struct

from hostile import hello
from node import timeout_s

overload, no_session, unauthenticated, token_expired = 6, 13, 19, 26


class Native:
    """Sends a hello. Sets `session` and `principal` if the node accepts it, and otherwise `error`."""

    def __init__(self, port, token, session=(0, 0)):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.file = self.socket.makefile("rb")
        self.socket.sendall(hello(*session, token.encode()))
        self.session = self.principal = self.error = None
        self.read()

    def read(self):
        length, kind, request = struct.unpack("<IB3xQ16x", self.file.read(32))
        payload = self.file.read(length)
        assert request == 0
        if kind == 2:
            *self.session, self.principal = struct.unpack_from("<QQ24xQ", payload, 16)
        else:
            self.error, self.text = payload[0], payload[8:].decode()

    def wait_closed(self):
        """Returns the error with which the node ends the connection."""
        self.read()
        assert self.file.read() == b""
        return self.error


def get(connection, token, path="/v1"):
    connection.request("GET", path, headers={"Authorization": "Bearer " + token})
    return connection.getresponse()


def connect_http(node):
    return http.client.HTTPConnection(node.addresses["http"], timeout=timeout_s)


def verifications(node, outcome):
    return node.metrics()[f'lockstep_token_verifications_total{{outcome="{outcome}"}}']
