// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tells a node when to reload its certificates, keys and admin tokens, so that a renewal needs no signal. Blocking.
/// Not thread-safe.

#include <sys/types.h>

#include <cstdint>
#include <string>
#include <vector>

#include "server/config/config.hpp"

namespace lockstep {

class CredentialWatcher {
 public:
  /// Construct it before the node first reads the files.
  explicit CredentialWatcher(const NodeConfig& config);

  /// Returns true once the files have changed, and have then stayed the same for a second. A certificate and its key
  /// are two files, which change one after the other. Looks at the files at most once a second.
  [[nodiscard]] bool is_reload_due(std::int64_t now_ns);

  /// Call these two before and after each reload. A failed one is due again after a minute, because a new certificate
  /// may not be valid yet.
  void begin_reload() { loaded_ = read_versions(); }
  void end_reload(bool has_succeeded, std::int64_t now_ns);

 private:
  /// All zero if the file is missing.
  struct FileVersion {
    dev_t device = 0;
    ino_t inode = 0;
    off_t bytes = 0;
    std::int64_t modified_ns = 0;
    friend bool operator==(const FileVersion&, const FileVersion&) = default;
  };

  [[nodiscard]] std::vector<FileVersion> read_versions() const;

  std::vector<std::string> paths_;
  std::vector<FileVersion> loaded_;
  std::vector<FileVersion> last_seen_;
  std::int64_t next_check_ns_ = 0;
  std::int64_t retry_ns_ = INT64_MAX;
};

}  // namespace lockstep
