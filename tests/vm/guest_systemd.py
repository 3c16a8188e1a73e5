# SPDX-License-Identifier: Apache-2.0
"""Runs in the guest of vm_test.py, and changes that system. Installs the Debian package, and follows deploy/README.md and
the guides through a crash, an upgrade and a restore. Member N is the service bankN at 10.0.0.N, with the packaged unit."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from backups import end_of, restorable_seq
from node import capture, wait_until
from programs import ledgers, root

examples = Path("/usr/share/doc/lockstep/examples/systemd")
members = ["bank1", "bank2", "bank3"]
admins = ",".join(f"https://10.0.0.{n}:9001" for n in (1, 2, 3))


def sh(script):
    done = subprocess.run(["bash", "-exc", script], stdout=subprocess.PIPE, text=True, timeout=600)
    assert done.returncode == 0, done.stdout
    return done.stdout


def wait(description, command):
    wait_until(
        description,
        lambda: capture("sh", "-c", command).returncode == 0,
        lambda: capture("sh", "-c", command),
        seconds=300,
        max_interval_s=2,
    )


def wait_healthy():
    wait("the cluster is healthy", f"lockstep cluster status --strict --admin {admins}")


def deposit():
    reply = sh("""bank1 send ledger.Branch/1 ledger.Deposit '{"account": 1, "amount": 50}' --json \
        --connect 10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070 --token-file client.token --tls-ca authority.pem""")
    return int(json.loads(reply)["body"]["amount"])


def create_secrets():
    sh("""umask 077
        for name in cluster.key token backup.token; do openssl rand -hex 32 >$name; done
        lockstep credentials add credentials --principal 1 >client.token
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN=bank -keyout node.key -out node.pem \
            -addext subjectAltName=IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3
        cp node.key admin.key; cp node.pem admin.pem; cp node.pem authority.pem""")
    os.environ.update(LOCKSTEP_ADMIN_TOKEN_FILE="token", LOCKSTEP_ADMIN_CA_FILE="authority.pem")


def install_member(number, name):
    guide = (root / "docs/guides/operations.md").read_text().partition("### Install the service")[2]
    commands = re.search(r"(?m)(^    .+\n)+", guide)[0]
    sh(f"cp {ledgers[0]} {name}; cp {examples}/bank.service {examples}/{name}.service")
    sh(commands.replace("bank", name))
    sh(f"install -o {name} -m 600 *.key *.pem token backup.token credentials /etc/{name}")
    config = (examples / "bank.toml").read_text().replace("/bank", f"/{name}").replace("node = 1", f"node = {number}")
    config = re.sub(r'"(0.0.0.0|10.0.0.1):', f'"10.0.0.{number}:', config)
    Path(f"/etc/{name}/{name}.toml").write_text(config + "election_ms = 3000\n")


def start_with_a_late_address_and_secret():
    sh("""ip address add 10.0.0.1 dev lo; ip address add 10.0.0.2 dev lo
        mv /etc/bank2/cluster.key late.key
        systemctl enable --now --no-block bank1 bank2 bank3""")
    for name in "bank2", "bank3":
        wait(f"systemd restarts {name}", f"test $(systemctl show --value -p NRestarts {name}) -gt 0")
    sh("ip address add 10.0.0.3 dev lo; mv late.key /etc/bank2/cluster.key")
    wait_healthy()
    sh("sed -i /^bootstrap/d /etc/bank?/bank?.toml; systemctl reload bank1")
    assert "durability fsync, io_uring" in sh("journalctl -u bank1")


def crash_the_leader():
    def find_leader():
        return json.loads(capture("lockstep", "cluster", "status", "--json", "--admin", admins).stdout)["leader"]

    # On a busy emulated CPU, a TLS handshake can exceed the admin port's time limit.
    leader = wait_until("the leader answers", find_leader, seconds=300)
    sh(f"systemctl kill --kill-whom=main --signal=KILL bank{leader}")


def upgrade():
    for name in members:
        sh(f"install -D -m 755 {ledgers[1]} /usr/local/lib/{name}/{name}-2")
    show_processes = "systemctl show -p MainPID bank1 bank2 bank3"
    processes = sh(show_processes)
    sh("systemctl set-property bank2 MemoryMax=400M")
    assert "lockstep_memory_limit_bytes 419430400" in sh("curl -s 10.0.0.2:9100/metrics")
    sh(f"lockstep upgrade 2 --admin {admins} --max-pause 300")
    assert sh(show_processes) == processes
    sh("systemctl restart bank1")
    assert sh("readlink /proc/$(systemctl show --value -p MainPID bank1)/exe").strip().endswith("bank1-2")


def back_up():
    last_seq = max(end_of("lockstep", f"/var/lib/{name}/data")["seq"] for name in members)
    Path("rclone.conf").write_text("[store]\ntype = alias\nremote = /var/lib/bank-backup\n")
    sh(f"""install -D -m 600 -t /etc/bank-backup rclone.conf backup.token authority.pem
        sed '/^DynamicUser/a StateDirectory=bank-backup' {examples}/bank-backup.service >/etc/systemd/system/bank-backup.service
        systemctl enable --now bank-backup""")
    wait_until(
        "the backup has the last deposit",
        lambda: restorable_seq("lockstep", "/var/lib/bank-backup/bucket/bank") >= last_seq,
        max_interval_s=5,
    )
    sh("systemctl stop bank-backup; cp -r /var/lib/bank-backup/bucket/bank /srv/backup; chown -R bank1 /srv/backup")


def lose_all_disks_and_restore():
    sh("systemctl stop bank1 bank2 bank3; rm -r /var/lib/bank?/data")
    output = sh(
        "cd /; runuser -u bank1 -- bank1 restore /srv/backup --data /var/lib/bank1/data --releases /usr/local/lib/bank1"
    )
    cluster_id = re.search(r"new cluster ID: (\w+)", output)[1]
    for name in members[1:]:
        sh(f"cp -a /var/lib/bank1/data /var/lib/{name}; chown -R {name}: /var/lib/{name}")
    sh(f"""sed -i 's/^name = .*/name = "{cluster_id}"/' /etc/bank?/bank?.toml; systemctl start bank1 bank2 bank3""")


@pytest.fixture(autouse=True)
def journal():
    assert "systemd.unit=guest.service" in Path("/proc/cmdline").read_text(), "run this file only with ./dev test --vm"
    yield
    print(sh("journalctl --no-hostname -n 200 -u 'bank*'"))


def test_life_of_a_cluster():
    sh(f"apt-get install -y --no-install-recommends {root}/build/package/lockstep_*.deb")
    assert "/usr/lib/lockstep/libstdc++.so.6" in sh("ldd /usr/bin/lockstep")
    depends = sh("dpkg-query --show --showformat='${Depends}' lockstep")
    for library in re.findall(r" -l(?!lockstep)(\S+)", Path("/usr/lib/pkgconfig/lockstep.pc").read_text()):
        assert f"lib{library}-dev" in depends

    assert "raft" in Path("/usr/share/licenses/lockstep/NOTICE").read_text()
    create_secrets()
    for number, name in enumerate(members, 1):
        install_member(number, name)
    start_with_a_late_address_and_secret()
    assert deposit() == 50
    crash_the_leader()
    assert deposit() == 100
    wait_healthy()
    upgrade()
    assert deposit() == 150
    wait_healthy()
    back_up()
    lose_all_disks_and_restore()
    wait_healthy()
    assert deposit() == 200
