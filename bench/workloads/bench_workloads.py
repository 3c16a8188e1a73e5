# SPDX-License-Identifier: Apache-2.0
# builds: examples/kv/kv examples/bank/bank bench/workloads/floor_probe bench/replay/replay_rates
"""Measures the bank and kv examples with default settings and realistic sizes, and compares each result with its goal.
Takes about ten minutes, and needs 8 GiB of memory and 10 GiB in TMPDIR (default /var/tmp)."""

import bank_workloads
import kv_workloads
from goals import Run


def add_options(parser):
    parser.add_argument(
        "--baseline",
        metavar="BANK",
        help="the bank example of the previous version, which one-node, replication and replay then compare with",
    )


Run("workloads", __doc__, bank_workloads.ALL + kv_workloads.ALL, add_options).execute()
