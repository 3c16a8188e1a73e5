// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets the commands that read a data directory read a backup. The part that a command needs is copied to a temporary
/// data directory, which exists until the process ends. Child processes that get the same arguments use the same copy.
/// Call these functions while the process has only one thread.

#include <string>

#include "backup/backup.hpp"
#include "base/error.hpp"

namespace lockstep {

struct BackupPart {
  std::string from;  ///< The text of a position, or of a range of sequence numbers. Empty means the end.
  std::string to;
  bool needs_state = true;

  /// `range` is one position or A..B. If it is empty, `since` and `until` apply.
  [[nodiscard]] static BackupPart of(const std::string& range, const std::string& since = {},
                                     const std::string& until = {});
  [[nodiscard]] static BackupPart state_at(const std::string& position);
};

/// If `data` is the location of a backup, fetches `part` and sets `data` to the copy.
[[nodiscard]] Result<void> fetch_if_backup(std::string& data, const BackupPart& part, Backup::OnProgress on_progress);

/// Makes fetch_if_backup() and with_backup_locations() treat the directory `copy` as a copy of the backup at
/// `location`.
void register_backup_copy(const std::string& location, const std::string& copy);

/// Replaces the path of each copy in `text` with the location of its backup.
[[nodiscard]] std::string with_backup_locations(std::string text);

}  // namespace lockstep
