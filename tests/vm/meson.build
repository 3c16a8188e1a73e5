# SPDX-License-Identifier: Apache-2.0
foreach name : ['kernel', 'large_host', 'memory', 'systemd']
  test('vm_' + name, python, args: [pytest, files('vm_test.py'), '-s', '-k', 'test_' + name], env: pytest_env, suite: 'vm',
    is_parallel: false, timeout: 1800, depends: [runtime_test, seccomp_test, threads_test, bank, bank_client, ledgers, lockstep])
endforeach
