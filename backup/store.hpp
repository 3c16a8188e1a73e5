// SPDX-License-Identifier: Apache-2.0
#pragma once
/// The place that holds a backup's files: a directory, or any remote of rclone (https://rclone.org). A file appears
/// under its name only once it is complete. Blocking; thread-safe.

#include <atomic>
#include <cstdint>
#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

/// Ends the name of a file whose upload has not finished.
inline constexpr std::string_view unfinished_suffix = ".tmp";

class BackupStore {
 public:
  struct File {
    std::string name;
    std::uint64_t bytes = 0;
    friend bool operator==(const File&, const File&) = default;
  };

  explicit BackupStore(std::string location) : location_(std::move(location)) {}

  /// Returns true if `location` has a colon before any slash, as in `s3:bucket/bank`, and is not a local file.
  [[nodiscard]] static bool is_remote(const std::string& location);
  [[nodiscard]] const std::string& location() const { return location_; }
  [[nodiscard]] std::string path_of(const std::string& name) const;

  /// Returns no files if the location does not exist yet.
  [[nodiscard]] Result<std::vector<File>> list();
  /// Stores a copy of the open file `source`, durably in the case of a directory.
  [[nodiscard]] Result<void> put(const File& file, int source);
  /// Makes files readable, and returns the directory that has them. A remote's files are copied to `scratch`. A file
  /// that does not exist is left out.
  [[nodiscard]] Result<std::string> fetch(const std::vector<std::string>& names, const std::string& scratch);
  [[nodiscard]] Result<void> remove(const std::vector<std::string>& names);

  /// Makes the running and all later operations on a remote fail.
  void cancel() { is_cancelled_.store(true, std::memory_order_relaxed); }

 private:
  [[nodiscard]] Result<void> put_in_directory(const File& file, int source) const;
  [[nodiscard]] Result<bool> can_rename();
  /// Returns the standard output. `bytes` is the size of an upload, for which there is a time limit.
  [[nodiscard]] Result<std::string> rclone(std::vector<std::string> arguments, int input,
                                           std::uint64_t bytes = 0) const;
  [[nodiscard]] Result<void> rclone_on(const std::vector<std::string>& names, std::vector<std::string> arguments) const;

  enum class Renames { unknown, yes, no };

  const std::string location_;
  const bool is_remote_ = is_remote(location_);
  // Relaxed: they publish no other data.
  std::atomic<Renames> renames_ = Renames::unknown;
  std::atomic<bool> is_cancelled_ = false;
};

}  // namespace lockstep
