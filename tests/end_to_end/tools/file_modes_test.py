# SPDX-License-Identifier: Apache-2.0
"""A file with application data is never more readable than the data directory."""

import os
from pathlib import Path

from node import run
from programs import vault
from support import Dev, serve


def is_private(path):
    return path.stat().st_mode & 0o077 == 0


def test_copies_exports_and_logs_are_private():
    os.umask(0)
    Path("data").mkdir(0o700)
    out = Path("out").resolve()
    out.mkdir()
    settings = {"log.file": f"{out}/node.log", "log.actor_file": f"{out}/actors.log"}
    with serve(vault, "data", settings=settings) as node:
        run(*node.client_command("send", "vault.Vault/1", "vault.UsersPut"))
        run(vault, "cluster", "snapshot", node.addresses["admin"])
        node.stop()

    for format in ("csv", "jsonl", "sqlite"):
        run(vault, "state", "export", "--data", "data", "--format", format, "--out", f"{out}/export.{format}")
    (out / "trace.json").write_text("an earlier trace, which all users can read")
    run(vault, "replay", "trace", "1..6", "--data", "data", "--perfetto", f"{out}/trace.json")
    run(vault, "journal", "cut", "data", "--out", f"{out}/cut")
    run(vault, "restore", str(max(Path("data").glob("*.snp"))), "--data", f"{out}/restored")

    assert len(list(out.iterdir())) == 8
    assert [path for path in out.rglob("*") if not is_private(path)] == []


def test_the_logs_of_dev_are_private():
    with Dev(vault, "--free-ports", "--data", "cluster") as dev:
        dev.stop()
    logs = list(Path("cluster").glob("*.log"))
    assert logs and all(map(is_private, logs))
