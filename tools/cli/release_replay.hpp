// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a replay command on a journal with several releases. The executable of each release repeats the command line
/// in a child process, restricted to its own batches. States pass between them as snapshots in a temporary directory.

#include <functional>
#include <optional>

#include "replay/history/data_directory.hpp"
#include "replay/state/state_source.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

struct ReleaseOptions {
  std::string releases = {};  ///< The directory of executables.
  std::uint32_t part = 0;     ///< In a child process: the release to run.
  std::string states = {};    ///< In a child process: the temporary directory.

  void add_to(cli::Command command);
  /// Returns the option as a suggested command must repeat it, with a leading space, or "".
  [[nodiscard]] std::string argument() const;
  /// Opens the data directory. A child process sees only its own release.
  [[nodiscard]] Result<DataDirectory> open(Disk& disk, const std::string& data) const;
};

struct ReleaseReplay {
  struct Batches {
    std::uint64_t first = 0;
    std::uint64_t last = 0;
  };
  std::string data;
  std::function<Result<Batches>(const DataDirectory&)> batches;  ///< Returns the batches that the command covers.
  const char* json_schema = nullptr;                             ///< Null for text output.
  bool repeats_migrations = false;  ///< Migrates even if the result is stored as a snapshot.
  /// Optional. A release for which this function fails has nothing to show.
  std::function<Result<void>(const Manifest&)> applies_to = {};
};

/// Runs the command for each release, and names the ranges that could not run. Returns nullopt if the caller must run
/// the command itself, because the journal has one release or this is a child process.
[[nodiscard]] std::optional<ExitCode> replay_releases(const Application& application, const ReleaseOptions& options,
                                                      const ReleaseReplay& replay);

/// Replaces this process if another executable in `releases` must replay `data` to the position `at`.
[[nodiscard]] Result<void> exec_release_at(const std::string& releases, const std::string& data, const std::string& at);

/// Like open_state(), but another executable in `releases` may compute the state. `at` must then end a batch.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_release_state(const StateAccess& access,
                                                                      const std::string& releases,
                                                                      const std::string& data, const std::string& at);

/// Adds the internal command with which a child process saves the first or last state of its release.
void add_replay_boundary(cli::Command replay, const Application& application);

}  // namespace lockstep
