// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Command implementations. Each prints results to stdout and errors and progress to stderr. The help text in
/// command_line.cpp describes the commands and their options.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "lockstep/run.hpp"
#include "server/config.hpp"
#include "tools/cli/exit_code.hpp"
#include "tools/load/load.hpp"

namespace lockstep {

/// Prints an error to stderr and returns its exit code.
ExitCode report(const Error& error);

struct ServeOptions {
  Program program;
  NodeConfig config;
  std::string ready_file;  ///< Receives the node's addresses once it is serving.
};
/// Runs until SIGTERM, SIGINT or a fatal error.
ExitCode serve_command(const Application& application, const ServeOptions& options);

struct BenchOptions {
  Program program;
  std::string connect;    ///< HOST:PORT.
  LoadOptions load;       ///< Host and port are taken from `connect`.
  std::string hgrm_file;  ///< Optional HdrHistogram output file.
  bool json = false;
};
ExitCode bench_command(const BenchOptions& options);

struct QueryOptions {
  std::string connect;        ///< Comma-separated HOST:PORT list.
  std::string actor;          ///< For example, bank.Branch/3.
  std::string message;        ///< For example, bank.GetBalance.
  std::string fields = "{}";  ///< A JSON object.
  int timeout_ms = 10'000;
  bool stale = false;  ///< Allow a stale read from any member.
  bool json = false;
};
ExitCode query_command(const Application& application, const QueryOptions& options);

struct ReplayCommandOptions {
  enum class Mode { run, until, verify };
  Mode mode = Mode::run;
  std::string data;
  std::uint32_t executors = 1;
  bool own_threads = true;
  std::uint64_t stop_before_seq = 0;
  std::string log_file;  ///< Optional file for Context::log() output.
  bool json = false;
};
ExitCode replay_command(const Application& application, const ReplayCommandOptions& options);

struct JournalOptionsCli {
  std::string data;
  std::string range;         ///< See parse_seq_range().
  std::string message_type;  ///< Substring filter on the type name.
  std::uint64_t limit = 0;   ///< 0 means no limit.
  std::uint64_t last = 10;   ///< Existing messages that `follow` prints first.
  bool json = false;
};
ExitCode journal_info_command(const JournalOptionsCli& options);
ExitCode journal_dump_command(const JournalOptionsCli& options);
ExitCode journal_verify_command(const JournalOptionsCli& options);
/// Prints new records until SIGINT or SIGTERM.
ExitCode journal_follow_command(const JournalOptionsCli& options);

struct JournalRepairOptions {
  std::string data;
  bool accept_tail = false;  ///< Truncate a corrupt tail that may have been acknowledged.
  bool json = false;
};
ExitCode journal_repair_command(const JournalRepairOptions& options);

struct JournalCutOptions {
  std::string from;
  std::string to;
  std::string range;
  bool with_snapshot = false;
  bool json = false;
};
ExitCode journal_cut_command(const JournalCutOptions& options);

struct HashCompareOptions {
  std::vector<std::string> sources;
  std::optional<std::uint64_t> at_batch;
  int timeout_ms = 2000;
  bool json = false;
};
ExitCode hash_compare_command(const HashCompareOptions& options);
/// Prints a checkpoint of the single source in `options.sources`.
ExitCode hash_show_command(const HashCompareOptions& options);

struct ClusterStatusOptions {
  std::vector<std::string> admins;
  int timeout_ms = 2000;
  bool json = false;
};
/// Succeeds if a quorum and a leader are reachable and no state has diverged.
ExitCode cluster_status_command(const ClusterStatusOptions& options);

struct ClusterUnfenceOptions {
  std::string data;
  bool json = false;
};
/// See server/unfence.hpp.
ExitCode cluster_unfence_command(const ClusterUnfenceOptions& options);

struct ClusterChangeOptions {
  std::string path;  ///< Admin URL path and query string.
  std::vector<std::string> admins;
  int timeout_ms = 20'000;
  bool json = false;
};
/// Sends a membership change to the leader and waits for the outcome.
ExitCode cluster_change_command(const ClusterChangeOptions& options);

struct ForceReconfigureOptions {
  std::string data;          ///< Directory of a stopped member.
  std::string address;       ///< New peer address; empty keeps the old one.
  bool accept_tail = false;  ///< Truncate a corrupt tail.
  bool json = false;
};
/// Makes a member the sole member after permanent quorum loss.
ExitCode force_reconfigure_command(const ForceReconfigureOptions& options);

struct SnapshotOptions {
  std::string at;  ///< Data directory or snapshot file.
  bool json = false;
};
ExitCode snapshot_list_command(const SnapshotOptions& options);
ExitCode snapshot_verify_command(const SnapshotOptions& options);

struct SnapshotTakeOptions {
  std::string admin;  ///< HOST:PORT.
  int timeout_ms = 60'000;
  bool json = false;
};
/// Requests a snapshot and waits for it.
ExitCode snapshot_take_command(const SnapshotTakeOptions& options);

struct SnapshotRestoreOptions {
  std::string snapshot;  ///< Snapshot file.
  std::string data;      ///< Directory to create.
  std::string journal;   ///< Optional data directory with later batches.
  bool json = false;
};
ExitCode snapshot_restore_command(const SnapshotRestoreOptions& options);

struct SkipOptions {
  std::string data;
  std::uint64_t seq = 0;
  bool json = false;
};
/// Appends a skip record to a stopped node's journal.
ExitCode skip_command(const SkipOptions& options);

struct DoctorOptions {
  std::string data;  ///< Directory whose disk is checked; empty for the current one.
  bool json = false;
};
ExitCode doctor_command(const DoctorOptions& options);

}  // namespace lockstep
