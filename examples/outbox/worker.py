#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Sends each charge of shop.Payments to a payment service and reports the result. The worker keeps no state."""

import argparse
import http.client
import json
import os
import sys
import time
import urllib.request

import lockstep

ACTOR = ("shop.Payments", 0)


def call_service(url, charge):
    """Returns whether the service approved the charge. Every attempt for an order has the same idempotency key."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": f"shop-order-{charge['order']}"}
    with urllib.request.urlopen(urllib.request.Request(url, json.dumps(charge).encode(), headers), timeout=10) as reply:
        return json.load(reply)["approved"]


def work(client, service_url):
    with client.subscribe(*ACTOR, "charges", start="oldest") as charges:
        for item in charges:
            if item.kind == "event":  # A gap in a held stream contains only charges that are settled.
                approved = call_service(service_url, item.body)
                reply = client.request(*ACTOR, "shop.Settle", {"order": item.body["order"], "approved": approved})
                print(reply.type, json.dumps(reply.body), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="LOCKSTEP_TOKEN supplies the worker's token.")
    parser.add_argument("nodes", help="URL of a member, or a comma-separated list")
    parser.add_argument("service", help="URL of the payment service")
    options = parser.parse_args()
    client = lockstep.Client(options.nodes, token=os.environ.get("LOCKSTEP_TOKEN"))
    while True:
        try:
            work(client, options.service)
        except (OSError, http.client.HTTPException, lockstep.Unavailable, lockstep.OutcomeUnknown) as error:
            print(f"retrying from the oldest pending charge: {error}", file=sys.stderr)
            time.sleep(1)
        except lockstep.RequestFailed as error:  # For example, the token was revoked or the cluster was restored.
            sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
