# SPDX-License-Identifier: Apache-2.0
"""Boots Debian's kernels in QEMU and runs tests there. `./dev test --vm` first builds the images and the Debian package.
The guest has no network device. Its output is in build/vm/NAME.log while it runs."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from node import run
from programs import bank, bank_client, build, find_libstdcxx, ledgers, lockstep, root

images = root / "build/vm"
unit_tests = [f"{build}/tests/{name}_test" for name in ("runtime", "seccomp", "threads")]
# Most options only make the emulation faster.
kernel_options = (
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 systemd.unit=guest.service "
    "mitigations=off tsc=reliable no_timer_check nowatchdog cryptomgr.notests init_on_alloc=0"
)

pytestmark = pytest.mark.skipif(not (images / "identity").exists(), reason="./dev test --vm creates the images")


def has_hardware_virtualization():
    """/dev/kvm also exists on hosts without Intel VT-x or AMD-V, where it boots an ordinary kernel very slowly or never."""
    flags = Path("/proc/cpuinfo").read_text().split()
    return os.access("/dev/kvm", os.W_OK) and ("vmx" in flags or "svm" in flags)


def run_guest(name, kernel, cpus, programs, script):
    """Runs a shell script in a copy of the tests and `programs`. It must succeed, and must skip nothing."""
    for folder in "tests", "deploy", "docs", "runtime", "build/package":
        shutil.copytree(root / folder, f"files/{folder}")
    for program in programs:
        run("install", "-D", "--strip", program, f"files/build/main/{Path(program).relative_to(build)}")
    run("install", "--strip", find_libstdcxx(), "files/libstdc++.so.6")
    script = f"cp libstdc++.so.6 /usr/local/lib\nldconfig\n{script}"
    # An emulated CPU is slow, and can pause for a second.
    settings = "LOCKSTEP_CLUSTER_ELECTION_MS=3000 TEST_TIMEOUT_S=600"
    Path("files/job").write_text(f"export {settings}\nuname -r\n{script}\necho job succeeded\n")
    # The guest has only one disk, because Linux 6.12 numbers several in a random order.
    run("tar", "-cf", "files.tar", "-C", "files", ".")
    run("cp", "--sparse=always", f"{images}/root.img", "disk.img")
    run("debugfs", "-w", "-R", "write files.tar /files.tar", "disk.img")
    run("debugfs", "-w", "-R", "write files/tests/vm/guest.service /etc/systemd/system/guest.service", "disk.img")
    log = images / f"{name}.log"
    os.symlink(images, "images")
    processor = "-accel kvm -cpu host" if has_hardware_virtualization() else "-accel tcg -cpu Westmere"
    command = f"""qemu-system-x86_64 {processor} -smp {cpus} -m 4G -nodefaults -nic none -display none -no-reboot
        -kernel images/vmlinuz-{kernel} -device nvme,serial=disk,drive=disk
        -drive file=disk.img,format=raw,if=none,id=disk,snapshot=on
        -serial stdio -serial file:images/{log.name}"""
    for _ in range(5):
        console = subprocess.check_output(
            [*command.split(), "-append", kernel_options], stdin=subprocess.DEVNULL, errors="replace", timeout=6000
        )
        print(console)
        # While Linux patches its own code, another emulated CPU can run a stale breakpoint instruction.
        if "int3: 0000" not in console:
            break
        print("FLAKY QEMU crashed the guest's kernel with a stale int3, so the guest runs again\nEND OF FLAKY")
    output = log.read_text(errors="replace")
    print(output)
    assert "\njob succeeded" in output
    assert f"\n{kernel}." in output
    assert re.findall("SKIPPED .*", output) == []


@pytest.mark.parametrize("kernel", ["6.1", "6.12"])
def test_kernel(kernel):
    script = """
        build/main/tests/seccomp_test
        build/main/tests/threads_test '--source-file=*/io/*,*/log/*'
        build/main/tests/runtime_test '--source-file=*/io/*,*/log/*'
        pytest tests/vm/guest_cluster.py"""
    run_guest(f"kernel-{kernel}", kernel, 2, [*unit_tests, bank, bank_client, lockstep], script)


def test_large_host():
    run_guest("large-host", "6.12", 8, [bank, bank_client, lockstep], "pytest tests/vm/guest_cluster.py")


def test_systemd():
    run_guest("systemd", "6.1", 2, ledgers[:2], "pytest -s tests/vm/guest_systemd.py")


def test_memory():
    # Only the root cgroup may have both processes and children with limits.
    # An emulated CPU on a busy host needs over ten minutes for a dry run, which converts millions of accounts.
    script = "echo $$ >/sys/fs/cgroup/cgroup.procs; TEST_TIMEOUT_S=2400 pytest tests/end_to_end/cluster/memory_test.py"
    run_guest("memory", "6.12", 2, [*ledgers[1:], lockstep], script)
