# SPDX-License-Identifier: Apache-2.0
"""Runs a list of workloads and prints one table that compares each result with its goal."""

import argparse
import os
import sys
import tempfile

from report import Report
from servers import exit_on_signals


class Run:
    """The options and results of one benchmark. Each workload is a function of a Run and an empty directory."""

    def __init__(self, name, description, workloads, add_options=lambda parser: None):
        self._name, self._workloads = name, {workload.__name__.replace("_", "-"): workload for workload in workloads}
        parser = argparse.ArgumentParser(
            prog=f"./dev bench {name} --",
            description=description,
            formatter_class=argparse.RawDescriptionHelpFormatter,
            epilog="workloads:\n" + "\n".join(f"  {key:16}{value.__doc__}" for key, value in self._workloads.items()),
        )
        parser.add_argument("build", help=argparse.SUPPRESS)
        parser.add_argument("--out", required=True, help=argparse.SUPPRESS)
        parser.add_argument("--only", nargs="+", choices=self._workloads, metavar="WORKLOAD", help="default: all")
        parser.add_argument(
            "--rounds", type=int, default=3, help="samples per case; the median is reported (default: 3)"
        )
        add_options(parser)
        self.options = parser.parse_args()
        if self.options.rounds < 1:
            parser.error("--rounds must be at least 1")
        self.report = Report(self.options.out)
        self._rows = []

    def example(self, name):
        return f"{self.options.build}/examples/{name}/{name}"

    def alternate(self, cases, key=lambda sample: sample.rate):
        """Calls the functions in `cases` in turn, once per round. Prints the range of each, and returns its median."""
        rounds = [[case() for case in cases] for _ in range(self.options.rounds)]
        by_case = [sorted(samples, key=key) for samples in zip(*rounds)]
        ranges = (f"{key(samples[0]):,.0f} to {key(samples[-1]):,.0f}" for samples in by_case)
        print(f"    ranges: {'; '.join(ranges)}", file=sys.stderr)
        return [samples[len(samples) // 2] for samples in by_case]

    def compare(self, workload, unit, measured, label, reference, *, at_least=None, at_most=None):
        """Adds a row. A goal applies to measured / reference. `reference` is None if it was not measured."""
        goal = f"at least {at_least}" if at_least else f"at most {at_most}" if at_most else ""
        if reference is None:
            row = (workload, f"{measured:,.0f}{unit}", label, "", goal, "not compared")
        else:
            ratio = measured / reference
            met = ratio >= at_least if at_least else not at_most or ratio <= at_most
            row = (
                workload,
                f"{measured:,.0f}{unit}",
                f"{label}: {reference:,.0f}{unit}",
                f"{ratio:.2f}",
                goal,
                goal and ("met" if met else "missed"),
            )
        self._rows.append(row)
        print("    " + "; ".join(filter(None, row)), file=sys.stderr)

    def execute(self):
        exit_on_signals()
        for name in self.options.only or self._workloads:
            print(f"{name}: {self._workloads[name].__doc__}", file=sys.stderr)
            os.sync()  # The previous workload's writes must not delay this one.
            # /tmp may be a memory file system, which would make syncs free.
            with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as work:
                self._workloads[name](self, work)
        self.report.table(self._name, ("Workload", "Measured", "Compared with", "Ratio", "Goal", "Result"), self._rows)
