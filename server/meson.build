# SPDX-License-Identifier: Apache-2.0
server_sources = files(
  'admin/admin_access.cpp',
  'admin/admin_api.cpp',
  'admin/admin_client.cpp',
  'admin/admin_server.cpp',
  'admin/block_api.cpp',
  'admin/compact_api.cpp',
  'admin/bundle_transfer.cpp',
  'admin/health_monitor.cpp',
  'admin/traffic_history.cpp',
  'admin/http.cpp',
  'admin/metrics.cpp',
  'admin/node_status.cpp',
  'admin/dispute_replay.cpp',
  'admin/unfence_api.cpp',
  'config/client_ports.cpp',
  'config/config.cpp',
  'config/thread_layout.cpp',
  'host/memory_monitor.cpp',
  'host/resources.cpp',
  'node/bundle_saver.cpp',
  'node/node.cpp',
  'node/repair_node.cpp',
  'node/serving_node.cpp',
  'node/supervisor.cpp',
  'startup/cluster_services.cpp',
  'startup/commit_log.cpp',
  'startup/node_recovery.cpp',
  'startup/release_switch.cpp',
  'startup/state_machine.cpp',
  'startup/unfence.cpp',
  'upgrade/next_release.cpp',
  'upgrade/offline_upgrade.cpp',
  'upgrade/process_handover.cpp',
  'upgrade/release_process.cpp',
  'upgrade/state_trial.cpp',
  'upgrade/upgrade_agent.cpp',
  'upgrade/upgrade_coordinator.cpp',
)
server_lib = static_library('lockstep_server', server_sources, override_options: tool_code,
  dependencies: [replay_dep, clients_dep, toml_dep, tool_pch_dep])
server_dep = declare_dependency(link_with: server_lib, dependencies: [replay_dep, clients_dep])

server_tests = files(
  'admin/admin_api_test.cpp',
  'admin/admin_server_test.cpp',
  'config/config_test.cpp',
  'host/resources_test.cpp',
  'upgrade/offline_upgrade_test.cpp',
  'upgrade/state_trial_test.cpp',
)
server_tests += files('startup/cluster_services_test.cpp')
threads_tests += files('node/node_threads_test.cpp')
