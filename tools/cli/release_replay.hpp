// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a replay command on a journal that several releases of the application wrote. For each release, a child process
/// runs that release's executable with the same command line, limited to that release's batches. Each child passes its
/// state to the next as a snapshot in a temporary directory.

#include <functional>
#include <optional>

#include "replay/core/data_directory.hpp"
#include "replay/debugger/state_source.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

struct ReleaseOptions {
  std::string releases = {};  ///< The directory that holds the executable of each release.
  std::uint32_t part = 0;     ///< In a child process: the release whose batches it replays.
  std::string states = {};    ///< In a child process: the directory in which children pass state to each other.

  void add_to(cli::Command command);
  /// Returns " --releases DIR", to append to a command that is suggested to the user. Returns "" without that option.
  [[nodiscard]] std::string argument() const;
  /// Opens the data directory. A child process that replays a single release (`part`) sees only that release's batches.
  [[nodiscard]] Result<DataDirectory> open(Disk& disk, const std::string& data) const;
};

struct ReleaseReplay {
  struct Batches {
    std::uint64_t first = 0;
    std::uint64_t last = 0;
  };
  std::string data;
  std::function<Result<Batches>(const DataDirectory&)> batches;  ///< Returns the batches that the command covers.
  const char* json_schema = nullptr;                             ///< Schema name of the JSON output; null for text.
  bool repeats_migrations = false;  ///< Reruns each upgrade's migration, even if a snapshot holds its result.
  /// Optional filter, called with the manifest of each release. If it returns an error, that release is skipped.
  std::function<Result<void>(const Manifest&)> applies_to = {};
};

/// Runs the command for each release, and reports the journal ranges that could not be replayed. Returns nullopt if the
/// caller must run the command itself, because the journal has one release or this is a child process.
[[nodiscard]] std::optional<ExitCode> replay_releases(const Application& application, const ReleaseOptions& options,
                                                      const ReleaseReplay& replay);

/// If another release of the application wrote position `at` of the journal in `data`, replaces this process with that
/// release's executable from the directory `releases`. Otherwise does nothing.
[[nodiscard]] Result<void> exec_release_at(const std::string& releases, const std::string& data, const std::string& at);

/// Like open_state(), but if another release wrote position `at`, computes the state by running that release's
/// executable from the directory `releases`. In that case, `at` must be the end of a batch.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_release_state(const StateAccess& access,
                                                                      const std::string& releases,
                                                                      const std::string& data, const std::string& at);

/// Adds the internal command `replay boundary`, which saves the state at the start or end of one release's part of the
/// journal. A replay across an upgrade uses it to pass the state from one release's executable to the next.
void add_replay_boundary(cli::Command replay, const Application& application);

}  // namespace lockstep
