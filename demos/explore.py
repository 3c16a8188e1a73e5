# SPDX-License-Identifier: Apache-2.0
"""Implements ./dev demo explore. Finds the planted race in tests/explore/broker.cpp, and follows it to its source line.
Checks the result, and removes its files on exit.
usage: explore.py BUILD"""

import os
import re
import sys
import tempfile

from demo import heading, run_demo

from node import capture


def main():
    build = os.path.abspath(sys.argv[1])
    os.environ["PATH"] = f"{build}/tests/explore:{os.environ['PATH']}"

    def show(*arguments, status=0):
        print("$ broker", *arguments, flush=True)
        output = capture("broker", *arguments, status=status).stdout
        print(output, end="")
        return output

    with tempfile.TemporaryDirectory(prefix="demo-", dir=build) as work:
        os.chdir(work)
        os.environ["BUG"] = "cancel_race"
        heading("1. Search a broker that has a planted bug")
        found = show("dev", "explore", "--seed", "1", status=1)
        invocation, actor = re.search(r"after invocation (\S+) .* of (broker.Trader/\d+) does not hold", found).groups()

        heading("2. See what happened to the trader's credit")
        show("replay", "blame", f"{actor}.available", "--data", "explore/1")

        heading("3. Find the line")
        stop = show(
            "replay", "gdb", "--at", invocation, "--watch", f"{actor}.available", "--data", "explore/1", "--", "-batch"
        )
        assert re.search(r"stored by broker::Trader::failed at .*broker.cpp:\d+", stop), "gdb must name the faulty line"

        heading("4. Search the fixed broker")
        del os.environ["BUG"]
        show("dev", "explore", "--seed", "1", "--runs", "500")
    heading("Success: a Cancel that arrives during the risk check returns the credit, and failed() returns it again.")
    print("See docs/guides/exploring.md, and the source in tests/explore/broker.cpp.")


if __name__ == "__main__":
    run_demo(main)
