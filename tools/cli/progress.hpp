// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A progress bar on stderr, shown only on a terminal and redrawn at most ten times per second. Not thread-safe.
/// A command that the web console runs prints a line of JSON instead of drawing the bar.

#include <cstdint>
#include <string>
#include <string_view>

#include "backup/fetch.hpp"

namespace lockstep {

class Progress {
 public:
  /// `unit` is a label such as "messages". `total` is 0 if unknown.
  Progress(std::string verb, std::string unit, std::uint64_t total);
  ~Progress();
  Progress(const Progress&) = delete;
  Progress& operator=(const Progress&) = delete;

  void update(std::uint64_t done);
  /// Erases the bar, so that results can be printed.
  void finish();

 private:
  void draw(std::uint64_t done, std::int64_t now_ns);

  std::string verb_;
  std::string unit_;
  std::uint64_t total_;
  bool terminal_;
  bool prints_json_;
  bool drawn_ = false;
  std::int64_t started_ns_;
  std::int64_t next_draw_ns_;
};

/// Says on stderr why a command waits for the cluster. Not thread-safe.
class WaitNotice {
 public:
  /// Prints `problems` once there have been some for a second. Prints a changed text at most every 5 s. An empty text
  /// ends the wait.
  void update(std::string_view problems);

 private:
  std::int64_t next_print_ns_ = 0;  // 0 while there are no problems.
  std::string printed_;
};

/// Calls fetch_if_backup() with a progress bar.
[[nodiscard]] Result<void> fetch_with_progress(std::string& data, const BackupPart& part);

}  // namespace lockstep
