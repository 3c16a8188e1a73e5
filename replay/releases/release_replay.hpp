// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a replay command on a journal that several releases of the application wrote. For each release, a child process
/// runs that release's executable with the same command line, limited to that release's batches. Each child passes its
/// state to the next as a snapshot in a temporary directory.

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/exit_code.hpp"
#include "base/json_text.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/debugger/state_source.hpp"
#include "replay/debugger/timer_origin.hpp"

namespace lockstep {

struct ReleaseOptions {
  std::string releases = {};  ///< The directory that holds the executable of each release.
  std::uint32_t part = 0;     ///< In a child process: the release whose batches it replays.
  std::string states = {};    ///< In a child process: the directory in which children pass state to each other.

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
  std::vector<std::string> arguments = {};  ///< Of each child. If empty, it gets those of this process.
};

struct ReleaseReport {
  std::function<void(const std::string& line)> heading;  ///< Receives the lines between the children's text output.
  std::function<void(const std::string& text)> note;
};

struct ReleaseResult {
  ExitCode code = ExitCode::success;
  nlohmann::json json;  ///< The merged output of the children, if ReleaseReplay::json_schema is set.
};

/// Runs the command for each release, and reports the journal ranges that could not be replayed. Returns nullopt if the
/// caller must run the command itself, because the journal has one release or this is a child process.
[[nodiscard]] Result<std::optional<ReleaseResult>> run_releases(const Application& application,
                                                                const ReleaseOptions& options,
                                                                const ReleaseReplay& replay,
                                                                const ReleaseReport& report);

/// If another release of the application wrote position `at` of the journal in `data`, replaces this process with that
/// release's executable from the directory `releases`. Otherwise does nothing.
[[nodiscard]] Result<void> exec_release_at(const std::string& releases, const std::string& data, const std::string& at);

/// Like open_state(), but if another release wrote position `at`, computes the state by running that release's
/// executable from the directory `releases`. In that case, `at` must be the end of a batch.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_release_state(const StateAccess& access,
                                                                      const std::string& releases,
                                                                      const std::string& data, const std::string& at);

/// Finds the origin of a timer that was pending when the release of `directory` began. Runs the executables of the
/// earlier releases, newest first. Returns nullopt if an executable or a part of the journal is missing.
[[nodiscard]] std::optional<TimerOrigin> find_earlier_timer_origin(const DataDirectory& directory,
                                                                   const std::string& releases, const TimerName& timer);
/// Does the work of such an executable, for the internal command `replay timer-origin`. Returns its output.
[[nodiscard]] Result<nlohmann::json> report_timer_origin(const Application& application, const ReleaseOptions& options,
                                                         const std::string& data, const TimerName& timer);

// These functions save a state of the release `options.part` as a snapshot in `options.states`. The internal command
// `replay boundary` calls them, so that one release's executable can pass its state to the next.

[[nodiscard]] Result<void> save_first_state(const Application& application, const ReleaseOptions& options,
                                            const std::string& data);
[[nodiscard]] Result<void> save_last_state(const Application& application, const ReleaseOptions& options,
                                           const std::string& data);
[[nodiscard]] Result<void> save_state_at(const Application& application, const ReleaseOptions& options,
                                         const std::string& data, const std::string& at);

}  // namespace lockstep
