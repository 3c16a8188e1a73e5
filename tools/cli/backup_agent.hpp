// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The process behind `backup run`. It keeps no state of its own: the listing of the backup says where to continue.
///
/// One thread copies batches from any member, and stores them as a small log twice per second. It also collects them
/// into a large log. A second thread stores those and the snapshots, and removes what has become redundant or too old.
/// One more thread for each member reports the progress, so that the member keeps the batches that are still needed.

#include <string>
#include <vector>

#include "base/error.hpp"
#include "server/config/config.hpp"

namespace lockstep {

struct BackupSettings {
  std::vector<AdminAddress> members;
  std::string location;
  double keep_days = 0;  ///< 0 keeps everything.
};

/// Runs until SIGINT or SIGTERM. Retries after any error, except those that need an operator: the backup cannot be
/// listed at the start, the members reject the token, or their history is not the backup's.
[[nodiscard]] Result<void> run_backup(const BackupSettings& settings);

}  // namespace lockstep
