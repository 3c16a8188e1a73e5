// SPDX-License-Identifier: Apache-2.0
#include "server/node/credential_watcher.hpp"

#include <sys/stat.h>

#include <utility>

namespace lockstep {

CredentialWatcher::CredentialWatcher(const NodeConfig& config)
    : paths_{config.tls_certificate,       config.tls_certificate_key,     config.admin_certificate,
             config.admin_certificate_key, config.admin_token_file,        config.backup_token_file,
             config.cluster_certificate,   config.cluster_certificate_key, config.cluster_authority,
             config.admin_operators} {
  std::erase(paths_, "");
  loaded_ = read_versions();
  last_seen_ = loaded_;
}

bool CredentialWatcher::is_reload_due(std::int64_t now_ns) {
  constexpr std::int64_t check_interval_ns = 1'000'000'000;
  if (now_ns < next_check_ns_) return false;
  next_check_ns_ = now_ns + check_interval_ns;

  const std::vector<FileVersion> previous = std::exchange(last_seen_, read_versions());
  if (last_seen_ != previous) return false;
  return last_seen_ != loaded_ || now_ns >= retry_ns_;
}

void CredentialWatcher::end_reload(bool has_succeeded, std::int64_t now_ns) {
  constexpr std::int64_t retry_interval_ns = 60'000'000'000;
  retry_ns_ = has_succeeded ? INT64_MAX : now_ns + retry_interval_ns;
}

/// stat(2) follows symbolic links, through which Kubernetes replaces the files of a Secret.
std::vector<CredentialWatcher::FileVersion> CredentialWatcher::read_versions() const {
  std::vector<FileVersion> versions;
  for (const std::string& path : paths_) {
    FileVersion& version = versions.emplace_back();
    struct stat file{};
    if (::stat(path.c_str(), &file) != 0) continue;
    version = {file.st_dev, file.st_ino, file.st_size, file.st_mtim.tv_sec * 1'000'000'000 + file.st_mtim.tv_nsec};
  }
  return versions;
}

}  // namespace lockstep
