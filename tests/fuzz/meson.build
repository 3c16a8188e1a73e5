# SPDX-License-Identifier: Apache-2.0
hostile_lib = static_library('hostile', 'hostile.cpp', dependencies: [runtime_dep, fakes_dep, pch_dep])
hostile_dep = declare_dependency(link_with: hostile_lib, dependencies: [runtime_dep, fakes_dep])
hostile_peer_lib = static_library('hostile_peer', 'hostile_peer.cpp', dependencies: [runtime_dep, pch_dep])
hostile_peer_dep = declare_dependency(link_with: hostile_peer_lib, dependencies: runtime_dep)

# What the fuzzers look for at random, from fixed seeds, in the suite.
test('hostile', executable('hostile_test', 'hostile_test.cpp', 'hostile_peer_test.cpp',
  dependencies: [hostile_dep, hostile_peer_dep, doctest_dep, pch_dep]))

if get_option('fuzz')
  fuzzers = []
  foreach name : ['native', 'resp', 'verify']
    fuzzers += executable('fuzz_' + name, 'fuzz_' + name + '.cpp', dependencies: [hostile_dep, pch_dep],
      link_args: '-fsanitize=fuzzer')
  endforeach
  fuzzers += executable('fuzz_peer', 'fuzz_peer.cpp', dependencies: [hostile_peer_dep, pch_dep], link_args: '-fsanitize=fuzzer')
  fuzzers += executable('fuzz_journal', 'fuzz_journal.cpp', dependencies: [replay_dep, fakes_dep, pch_dep],
    link_args: '-fsanitize=fuzzer')
  alias_target('fuzz', fuzzers)
endif
