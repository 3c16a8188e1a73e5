# SPDX-License-Identifier: Apache-2.0
subdir('consensus')

cluster_sources = files(
  'append_sender.cpp',
  'leader_gate.cpp',
  'log_appender.cpp',
  'log_entry.cpp',
  'no_op_queue.cpp',
  'progress_monitor.cpp',
  'recovery/loss_detector.cpp',
  'replicator.cpp',
  'status_publisher.cpp',
  'transport/clock_watch.cpp',
  'transport/peer_channel.cpp',
  'transport/peer_frames.cpp',
  'transport/peer_mesh.cpp',
)
cluster_cold_sources = files(
  'membership/membership_changer.cpp',
  'membership/membership_history.cpp',
  'membership/peer_roster.cpp',
  'recovery/batch_frames.cpp',
  'recovery/corruption_response.cpp',
  'recovery/divergence_monitor.cpp',
  'recovery/force_reconfigure.cpp',
  'recovery/journal_repair.cpp',
  'recovery/member_state.cpp',
  'recovery/old_markers.cpp',
  'recovery/repair_responder.cpp',
  'recovery/start_plan.cpp',
  'recovery/start_steps.cpp',
  'recovery/unfence_plan.cpp',
  'recovery/verdicts.cpp',
  'saved_entries.cpp',
  'snapshot/snapshot_fetch.cpp',
  'snapshot/snapshot_frames.cpp',
  'snapshot/snapshot_manifest.cpp',
  'snapshot/snapshot_transfer.cpp',
  'stored_log.cpp',
  'transport/build_id.cpp',
  'upgrade_channel.cpp',
)
# See runtime_wrapped_sources.
cluster_wrapped_sources = files(
  'read_index.cpp',
  'recovery/checkpoint_agreement.cpp',
  'recovery/epochs.cpp',
  'recovery/judge.cpp',
)
cluster_deps = [runtime_dep, consensus_dep]
cluster_wrapped_lib = static_library('lockstep_cluster_wrapped', cluster_wrapped_sources, cpp_args: runtime_args,
  dependencies: [cluster_deps, pch_dep], build_by_default: false)
cluster_cold_lib = static_library('lockstep_cluster_cold', cluster_cold_sources, dependencies: [cluster_deps, cold_pch_dep],
  override_options: cold_code, build_by_default: false)
cluster_lib = static_library('lockstep_cluster', cluster_sources, dependencies: [cluster_deps, pch_dep], cpp_args: runtime_args,
  objects: [cluster_wrapped_lib.extract_all_objects(recursive: false), cluster_cold_lib.extract_all_objects(recursive: false)])
cluster_dep = declare_dependency(link_with: cluster_lib, dependencies: cluster_deps)

cluster_tests = files(
  'member_metrics_test.cpp',
  'membership/membership_changer_test.cpp',
  'membership/membership_history_test.cpp',
  'read_index_test.cpp',
  'recovery/batch_frames_test.cpp',
  'recovery/checkpoint_agreement_test.cpp',
  'recovery/epochs_test.cpp',
  'recovery/force_reconfigure_test.cpp',
  'recovery/judge_test.cpp',
  'recovery/member_state_test.cpp',
  'recovery/start_plan_test.cpp',
  'replicator_test.cpp',
  'saved_entries_test.cpp',
  'transport/clock_watch_test.cpp',
  'transport/dial_list_test.cpp',
  'transport/peer_channel_test.cpp',
  'transport/peer_frames_test.cpp',
  'transport/peer_mesh_test.cpp',
)
