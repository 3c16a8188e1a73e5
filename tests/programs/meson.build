# SPDX-License-Identifier: Apache-2.0
# Programs that only the tests, the demos and the benchmarks run.
# The simulations use the actors of these two as well.
subdir('fault_matrix')
subdir('ledger')
if get_option('unit_only')
  subdir_done()
endif
subdir('bank_clients')
subdir('canvas')
subdir('cards')
subdir('chronicle')
subdir('echo')
subdir('hosted')
subdir('inspected')
subdir('ledger_model')
subdir('market')
subdir('poison')
subdir('patient')  # It uses the messages of poison.
subdir('shop')
subdir('trapping')
subdir('vault')
subdir('world')

# The tests share one installed SDK and one compiled TypeScript client.
sdk = custom_target(output: 'sdk', depends: [installed_lib, c_client_lib, browser_client, lockstep],
  build_always_stale: true, build_by_default: false,
  command: ['sh', '-c', 'rm -rf "$1" && "$0" install --no-rebuild --quiet --destdir "$PWD/$1"', find_program('meson'), '@OUTPUT@'])
typescript = custom_target(output: 'typescript', build_always_stale: true, build_by_default: false,
  command: [find_program('compile_typescript.sh'), '@OUTPUT@'])
