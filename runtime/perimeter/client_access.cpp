// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/client_access.hpp"

#include <fmt/format.h>
#include <sys/stat.h>

#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/perimeter/credentials_file.hpp"

namespace lockstep {
namespace {

/// Returns text that changes whenever the file is modified, replaced or removed.
std::string file_version(const std::string& path) {
  struct stat about{};
  if (::stat(path.c_str(), &about) != 0) return "missing";
  return fmt::format("{} {} {}.{}", about.st_ino, about.st_size, about.st_ctim.tv_sec, about.st_ctim.tv_nsec);
}

}  // namespace

Result<std::shared_ptr<ClientAccess>> ClientAccess::open(const Options& options) {
  std::shared_ptr<ClientAccess> made(new ClientAccess(options));
  if (!options.tls.certificate.empty()) made->tls_ = LOCKSTEP_TRY(io::TlsCredentials::load(options.tls));
  if (options.credentials.empty()) return made;
  made->loaded_version_ = file_version(options.credentials);
  LOCKSTEP_TRY(made->load_table());
  made->watcher_.emplace("credentials", check_interval, [self = made.get()] { self->watch_file(); });
  return made;
}

Result<void> ClientAccess::reload_credentials() {
  if (options_.credentials.empty()) return {};
  const std::lock_guard lock(reload_mutex_);
  Result<void> loaded = load_table();
  is_stale_.store(!loaded, std::memory_order_relaxed);
  return loaded;
}

Result<void> ClientAccess::load_table() {
  const std::string text = LOCKSTEP_TRY(read_credentials_file(options_.credentials));
  const auto credentials = LOCKSTEP_TRY(parse_credentials(text, options_.credentials));
  const auto loaded = std::make_shared<CredentialTable>();
  for (const Credential& each : credentials) {
    loaded->principals.emplace(each.id, each.principal);
    loaded->has_certificates |= each.is_certificate();
  }
  const std::lock_guard lock(table_mutex_);
  table_ = loaded;
  current_.store(loaded.get(), std::memory_order_relaxed);
  return {};
}

std::shared_ptr<const CredentialTable> ClientAccess::table() const {
  const std::lock_guard lock(table_mutex_);
  return table_;
}

/// Reloads the credentials file once it has changed and then stayed the same for one check interval. Loading a
/// half-written file would revoke the credentials that are still missing from it.
void ClientAccess::watch_file() {
  const std::string version = file_version(options_.credentials);
  if (std::exchange(seen_version_, version) != version) return;
  const bool is_new = std::exchange(loaded_version_, version) != version;
  if (!is_new && !is_stale()) return;
  if (const auto loaded = reload_credentials())
    log(LogLevel::info, "node", "{} now lists {}", options_.credentials,
        pluralize(table()->principals.size(), "credential"));
  else if (is_new)
    log(LogLevel::error, "node", "reload failed, so the previous credentials stay in use: {}", loaded.error().message);
}

}  // namespace lockstep
