// SPDX-License-Identifier: Apache-2.0
#pragma once
/// The place that holds a backup's files: a directory, or any remote of rclone (https://rclone.org). A file appears
/// under its name only once it is complete. Blocking; thread-safe.

#include <cstdint>
#include <memory>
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
    std::int64_t stored_ns = 0;  ///< When the file was written, as Unix time by the clock of the store.
    friend bool operator==(const File&, const File&) = default;
  };

  [[nodiscard]] static std::unique_ptr<BackupStore> at(const std::string& location);
  /// Returns true if `location` has a colon before any slash, as in `s3:bucket/bank`, and is not a local file.
  [[nodiscard]] static bool is_remote(const std::string& location);

  virtual ~BackupStore() = default;

  [[nodiscard]] const std::string& location() const { return location_; }
  [[nodiscard]] std::string path_of(const std::string& name) const;

  /// Returns no files if the location does not exist yet.
  [[nodiscard]] virtual Result<std::vector<File>> list() = 0;
  /// Stores a copy of the open file `source`, durably in the case of a directory. After an error, the file may exist.
  [[nodiscard]] virtual Result<void> put(const File& file, int source) = 0;
  /// Makes files readable, and returns the directory that has them. A remote's files are copied to `scratch`. A file
  /// that does not exist is left out.
  [[nodiscard]] virtual Result<std::string> fetch(const std::vector<std::string>& names,
                                                  const std::string& scratch) = 0;
  [[nodiscard]] virtual Result<void> remove(const std::vector<std::string>& names) = 0;

 protected:
  explicit BackupStore(std::string location) : location_(std::move(location)) {}

 private:
  const std::string location_;
};

}  // namespace lockstep
