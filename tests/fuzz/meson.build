# SPDX-License-Identifier: Apache-2.0
# Harnesses that feed arbitrary bytes to the client and peer ports and check the invariants.
# They are cold code, except under the sanitizers, where cold code is not optimised at all.
hostile_is_cold = get_option('b_sanitize') == 'none'
hostile_lib = static_library('hostile', 'hostile.cpp', 'hostile_peer.cpp', override_options: hostile_is_cold ? cold_code : [],
  dependencies: [cluster_dep, protocols_dep, fakes_dep, hostile_is_cold ? cold_pch_dep : pch_dep])
hostile_dep = declare_dependency(link_with: hostile_lib, dependencies: [redis_dep, cluster_dep, protocols_dep, fakes_dep])

# Runs the harnesses on inputs from fixed seeds, without libFuzzer.
hostile_tests = files('hostile_test.cpp', 'hostile_peer_test.cpp')

if get_option('fuzz')
  foreach name, subject : {
    'native': hostile_dep,
    'resp': hostile_dep,
    'verify': hostile_dep,
    'state': actors_dep,
    'peer': hostile_dep,
    'json': [protocols_dep, drawing_dep],
    'http': [protocols_dep, drawing_dep, fakes_dep],
    'websocket': [protocols_dep, drawing_dep, fakes_dep],
    'journal': [runtime_dep, fakes_dep],
  } + (jose_dep.found() ? {'token': runtime_dep} : {})
    fuzzer = executable('fuzz_' + name, 'fuzz_' + name + '.cpp', 'fuzzer.cpp', dependencies: [subject, pch_dep],
      link_args: '-fsanitize=fuzzer')
    # By default, libFuzzer exits with 77 after a crash, which Meson counts as a skipped test.
    test('fuzz_' + name, fuzzer, suite: 'fuzz', args: ['-error_exitcode=1', '-max_total_time=24', '-rss_limit_mb=2048', '-timeout=30',
      '-print_final_stats=1', '-artifact_prefix=@0@/@1@-'.format(meson.current_build_dir(), name)])
  endforeach
endif
