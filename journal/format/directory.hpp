// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Names and lists the files of a data directory. A file is identified by its header; its name is only a hint.
/// Unrecognized names are ignored.

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

/// Returns a name such as "seg-000000000000002a.jnl".
[[nodiscard]] std::string segment_name(std::uint64_t segment_id);
[[nodiscard]] std::optional<std::uint64_t> segment_id_of(std::string_view name);

struct JournalFiles {
  std::vector<std::uint64_t> segments;  ///< Segment ids, ascending.
  std::vector<std::string> temporary;   ///< Temporary files left by an interrupted startup or segment creation.
  bool has_hard_state = false;
  bool has_snapshots = false;

  /// Returns true if data files exist without a hard state, as happens when creating the directory is interrupted.
  [[nodiscard]] bool is_incomplete() const { return !has_hard_state && (has_snapshots || !segments.empty()); }
};
[[nodiscard]] Result<JournalFiles> list_journal(Disk& disk, const std::string& directory);

/// Fails with a user-facing message unless `directory` exists and contains a journal.
[[nodiscard]] Result<void> require_journal(Disk& disk, const std::string& directory);
/// Durably creates the directory if it does not exist.
[[nodiscard]] Result<void> make_data_directory(Disk& disk, const std::string& directory);
/// A scope guard for creating a data directory. The constructor records which path components are missing. Unless
/// keep() was called, the destructor removes those directories again if they are empty.
class NewDirectoryGuard {
 public:
  NewDirectoryGuard(Disk& disk, const std::string& directory);
  NewDirectoryGuard(const NewDirectoryGuard&) = delete;
  NewDirectoryGuard& operator=(const NewDirectoryGuard&) = delete;
  ~NewDirectoryGuard();
  void keep() { missing_.clear(); }
  /// Returns true if the directory was empty or missing at construction.
  [[nodiscard]] bool was_empty() const { return was_empty_; }

 private:
  Disk& disk_;
  std::vector<std::string> missing_;  ///< Directories that did not exist at construction, deepest first.
  bool was_empty_ = false;
};
/// Empties a directory after a failed initialization (best effort). Removes the hard state first, so that a crash
/// cannot leave a hard state file that refers to deleted segments or snapshots.
void clear_data_directory(Disk& disk, const std::string& directory);

}  // namespace lockstep
