# SPDX-License-Identifier: Apache-2.0
# The SDK: one library and the headers under lockstep/. Applications find it as a Meson subproject, with pkg-config or
# with CMake's find_package. docs/reference/sdk.md shows all three.
public_include_directories = ['../../actors', '../../base/include', '../../clients/cpp/include']
public_args = ['-ffp-contract=off', '-fsigned-char']
# For a build that runs flatc itself, and so does without named fields and decimals.
flatc_options = run_command(lockstep_flatc, '--print-options', check: true).stdout().strip()

if meson.is_subproject()
  meson.override_dependency('lockstep', declare_dependency(link_with: [tools_lib, test_kit_lib],
    compile_args: public_args + sdk_args, link_args: public_link_args, sources: link_messages,
    include_directories: public_include_directories, dependencies: [flatbuffers_dep, fmt_dep, thread_dep],
    variables: {'flatc_options': flatc_options, 'flatc': lockstep_flatc.full_path()}))
  subdir_done()
endif

archives = [base_lib, bulk_hash_libs, actors_lib, journal_lib, clients_lib, runtime_lib, consensus_lib, cluster_lib,
  protocols_lib, replay_lib, backup_lib, history_lib, test_kit_lib, server_lib, parser_lib, load_lib, assets_lib, tools_lib,
  raft.get_variable('raft_lib')]
installed_lib = custom_target(input: archives, output: 'liblockstep.a', install: true, install_tag: 'devel',
  command: [find_program('merge_archives.sh'), '@OUTPUT@', '@INPUT@'], install_dir: get_option('libdir'))
alias_target('installed', installed_lib, c_client_lib, browser_client, lockstep)
meson.add_install_script('install_headers.sh', get_option('includedir'), meson.current_source_dir(),
  public_include_directories, install_tag: 'devel')

install_data('../../schemas/lockstep-flatc', install_dir: get_option('bindir'), install_tag: 'devel')
install_data('../../schemas/lockstep.fbs', install_dir: get_option('includedir') / 'lockstep', install_tag: 'devel')
install_data('../../LICENSE', 'licenses/NOTICE', 'licenses/GPL-3', 'licenses/LGPL-3',
  install_dir: get_option('datadir') / 'licenses/lockstep', install_tag: 'devel')

requires = []
foreach library : [dw_dep, flatbuffers_dep, fmt_dep, jose_dep, openssl_dep, sqlite_dep, uring_dep, zstd_dep]
  if library.type_name() == 'pkgconfig'
    requires += library.name()
  endif
endforeach
# The flags of toml++ define macros, which would change a user's own copy. So only its library is exported.
toml_link_args = toml_dep.found() ? ['-L' + toml_dep.get_variable('libdir'), '-ltomlplusplus'] : []

# One lockstep.pc serves both compilers, because each reads only its own file of options.
configure_file(input: 'gcc.specs.in', output: 'gcc.specs', install_dir: get_option('libdir') / 'lockstep',
  install_tag: 'devel', configuration: {'options': ' '.join(determinism_args['gcc'])})
# With --gcc-install-dir, clang would prefer the linker beside that GCC, which may not find the system's libraries.
linker_option = '-B' + import('fs').parent(find_program('ld').full_path())
configure_file(input: 'clang.cfg.in', output: 'clang.cfg', install_dir: get_option('libdir') / 'lockstep',
  install_tag: 'devel', configuration: {'options': ' '.join(determinism_args['clang'] + [linker_option])})
public_args += ['--config=${libdir}/lockstep/clang.cfg', '--start-no-unused-arguments',
  '-specs=${libdir}/lockstep/gcc.specs', '--end-no-unused-arguments']

# Pass the library as -llockstep. If it were passed as a build target, Meson would also export its compiler flags.
import('pkgconfig').generate(name: 'lockstep', description: 'Deterministic, replicated state-machine actors',
  libraries: ['-L${libdir}', '-llockstep', toml_link_args, wslay_dep.found() ? '-lwslay' : [], '-pthread', public_link_args,
    get_option('b_coverage') ? '-lgcov' : []],
  requires: requires, extra_cflags: public_args,
  unescaped_variables: {'flatc_options': flatc_options, 'flatc': '${prefix}' / get_option('bindir') / 'lockstep-flatc'})

foreach name : ['lockstep-config.cmake', 'lockstep-config-version.cmake']
  configure_file(input: name + '.in', output: name, install_dir: get_option('libdir') / 'cmake/lockstep',
    install_tag: 'devel', configuration: {'version': meson.project_version()})
endforeach
