# SPDX-License-Identifier: Apache-2.0
subdir('new')
tools_sources = files(
  'cli/backup_command.cpp',
  'cli/block_commands.cpp',
  'cli/client_commands.cpp',
  'cli/cluster_command.cpp',
  'cli/cluster_status.cpp',
  'cli/command_line.cpp',
  'cli/command_client.cpp',
  'cli/connection_flags.cpp',
  'cli/credentials_command.cpp',
  'cli/example_request.cpp',
  'cli/explore_command.cpp',
  'cli/dev_command.cpp',
  'cli/diagnosis.cpp',
  'cli/doctor/host_report.cpp',
  'cli/doctor_command.cpp',
  'cli/handler_commands.cpp',
  'cli/hash_command.cpp',
  'cli/help.cpp',
  'cli/journal_command.cpp',
  'cli/link_command.cpp',
  'cli/lint_command.cpp',
  'cli/manifest_command.cpp',
  'cli/member_discovery.cpp',
  'cli/new_command.cpp',
  'cli/old_names.cpp',
  'cli/output.cpp',
  'cli/progress.cpp',
  'cli/recover_command.cpp',
  'cli/history_flags.cpp',
  'cli/replay_command.cpp',
  'cli/serve_command.cpp',
  'cli/shadow_command.cpp',
  'cli/snapshot_command.cpp',
  'cli/state_command.cpp',
  'cli/ui_command.cpp',
  'cli/unfence_command.cpp',
  'cli/upgrade_command.cpp',
  'cli/verify_command.cpp',
  'dev/dev_cluster.cpp',
  'dev/dev_directory.cpp',
  'dev/dev_issuer.cpp',
  'dev/running_dev.cpp',
)

subdir('console')
tools_sources += console_sources

# Optimising CLI11 takes a long time, and its code runs only once.
parser_lib = static_library('lockstep_parser', 'cli/parser.cpp', dependencies: [root_dep, fmt_dep, cli11_dep],
  override_options: 'optimization=0')
parser_dep = declare_dependency(link_with: parser_lib)

load_lib = static_library('lockstep_load', 'load/load.cpp',
  dependencies: [runtime_dep, clients_dep, pch_dep])
load_dep = declare_dependency(link_with: load_lib, dependencies: clients_dep)

tools_deps = [server_dep, clients_dep, parser_dep, load_dep]
# base_lib comes first, so that the linker takes the extern templates from it. Otherwise it would add any object that
# has a copy of one. The installed library has the same order.
tools_lib = static_library('lockstep_tools', tools_sources, dependencies: [tools_deps, tool_pch_dep],
  link_with: [base_lib, assets_lib],
  cpp_args: '-DLOCKSTEP_VERSION="@0@"'.format(meson.project_version()), override_options: tool_code)
tools_dep = declare_dependency(link_with: tools_lib, dependencies: tools_deps)

# The commands that need no actor code.
lockstep = executable('lockstep', 'cli/lockstep_main.cpp', dependencies: [tools_dep, pch_dep],
  install: not meson.is_subproject())

tools_tests = files(
  'cli/cluster_status_test.cpp',
  'cli/example_request_test.cpp',
  'cli/member_discovery_test.cpp',
  'cli/old_names_test.cpp',
  'cli/doctor/host_report_test.cpp',
  'cli/doctor/host_tuning_test.cpp',
  'console/jobs_test.cpp',
)
threads_tests += files('load/load_test.cpp')
