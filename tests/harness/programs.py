# SPDX-License-Identifier: Apache-2.0
"""The paths of the programs that the tests run. They are in build/main, or in the directory that TEST_BUILD names."""

import os
import subprocess
from pathlib import Path

root = Path(__file__).resolve().parents[2]
build = Path(os.environ.get("TEST_BUILD", root / "build/main")).resolve()
compiler = os.environ.get("CXX", "g++")

lockstep = f"{build}/tools/lockstep"
bank, kv, matching_engine, outbox, tpcc = (
    f"{build}/examples/{name}/{name}" for name in ("bank", "kv", "matching_engine", "outbox", "tpcc")
)
wallets, regions = f"{build}/examples/bank/wallets", f"{build}/examples/bank/regions"
accounts = f"{build}/examples/accounts/accounts"
ledger_example = f"{build}/examples/ledger/ledger"
venue = f"{build}/examples/venue/venue"
hosted = [f"{build}/tests/programs/hosted/hosted-{release}" for release in (1, 2)]
fault_matrix = [f"{build}/tests/programs/fault_matrix/fault_matrix-{release}" for release in (1, 2)]
game = f"{build}/examples/game/game"
worlds = [f"{build}/tests/programs/world/world-{release}" for release in (1, 2)]
canvas, cards, echo, market, poison, shop, vault = (
    f"{build}/tests/programs/{name}/{name}" for name in ("canvas", "cards", "echo", "market", "poison", "shop", "vault")
)
cards_fixed = f"{cards}-2"
patients = [f"{build}/tests/programs/patient/patient-{release}" for release in (1, 2)]
chronicle = f"{build}/tests/programs/chronicle/chronicle"
hosted_road = f"{build}/tests/programs/cards/hosted_road"
bank_client = f"{build}/tests/programs/bank_clients/bank_client"
call_client = f"{build}/tests/programs/bank_clients/call_client"
bank_second = f"{build}/tests/programs/bank_clients/bank_second"
regions_second = f"{build}/tests/programs/bank_clients/regions_second"
scenario_client = f"{build}/tests/programs/bank_clients/scenario_client"
sample_journal = f"{build}/tests/programs/bank_clients/sample_journal"
inspected = [f"{build}/tests/programs/inspected/inspected_O{level}" for level in (0, 3)]
trapping = [f"{build}/tests/programs/trapping/trapping_O{level}" for level in (0, 2)]
ledgers = [f"{build}/tests/programs/ledger/ledger-{release}" for release in (1, 2, 3)]
ledger_model = f"{build}/tests/programs/ledger_model/ledger_model"
ledger_variant = f"{build}/tests/programs/ledger/ledger_variant"
profiler = f"{build}/tests/programs/ledger/libprofiler.so"
corpus, corpus_second = f"{build}/tests/divergence/corpus", f"{build}/tests/divergence/corpus_second"
depot = f"{build}/tests/golden/depot"
tatp, tatp_client = f"{build}/bench/large/tatp-1", f"{build}/bench/large/tatp_client"


def has_box2d():
    """Returns whether the build has `game` and `worlds`."""
    return "examples/game/game" in (build / "build.ninja").read_text()


def sdk_prefix():
    """Returns the prefix of the installed SDK, which the tests share. It is not the configured prefix, so the tests also
    check that an installation can be moved."""
    return next((build / "tests/programs/sdk").rglob("bin/lockstep")).parent.parent


def find_libstdcxx():
    """Returns the path of the libstdc++ that the programs need, which is newer than Debian's."""
    return subprocess.check_output([*compiler.split(), "-print-file-name=libstdc++.so"], text=True).strip()
