# SPDX-License-Identifier: Apache-2.0
# Builds libraft's core, like upstream's ./configure --disable-uv --disable-lz4 --disable-v0 --disable-fixture.
project('raft', 'c', version: '0.22.1', default_options: ['warning_level=0', 'werror=false'])

subdir('include')

sources = []
foreach name : [
  'byte', 'client', 'configuration', 'convert', 'election', 'entry', 'err', 'heap', 'membership', 'message',
  'progress', 'raft', 'random', 'recv', 'recv_append_entries', 'recv_append_entries_result', 'recv_install_snapshot',
  'recv_request_vote', 'recv_request_vote_result', 'recv_timeout_now', 'replication', 'restore', 'state', 'timeout',
  'tracing', 'trail',
]
  sources += 'src/@0@.c'.format(name)
endforeach

# The hardening options of lockstep's Raft engine (cluster/consensus/meson.build), which a subproject does not inherit.
cc = meson.get_compiler('c')
hardening_args = cc.get_supported_arguments('-fstack-protector', '-fstack-clash-protection',
  host_machine.cpu_family() == 'aarch64' ? '-mbranch-protection=standard' : '-fcf-protection')
if cc.get_define('_FORTIFY_SOURCE', args: '-O2') == ''
  hardening_args += '-D_FORTIFY_SOURCE=(2*__OPTIMIZE__)'
endif

# Assertions are off, as in upstream's release build. Sanitizers are off, as in a packaged library.
# One unit lets the compiler inline the many small functions that each step calls. It includes the sources by absolute
# paths, which must not appear in the library.
raft_lib = static_library('raft', sources, include_directories: 'include',
  c_args: ['-D_GNU_SOURCE', '-DNDEBUG', '-fno-strict-aliasing', '-fno-sanitize=all', '-fno-plt', hardening_args,
    '-fmacro-prefix-map=@0@/='.format(meson.global_build_root())],
  override_options: ['unity=on', 'unity_size=100'])
raft_dep = declare_dependency(link_with: raft_lib, include_directories: include_directories('include', is_system: true))
