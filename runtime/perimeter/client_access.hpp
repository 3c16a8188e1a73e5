// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The TLS certificate and the credentials that all client I/O threads of a node share. A background thread reloads the
/// credentials file when it changes. After a failed reload, the previous contents stay in use. Thread-safe.

#include <atomic>
#include <chrono>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <unordered_map>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep {

struct CredentialTable {
  std::unordered_map<std::string, Principal> principals;  ///< Keyed by Credential::id.
  bool has_certificates = false;
};

class ClientAccess {
 public:
  static constexpr std::chrono::milliseconds check_interval{200};

  struct Options {
    io::TlsFiles tls = {};          ///< An empty `certificate` disables TLS.
    std::string credentials = {};   ///< Path of the credentials file. If empty, all clients are anonymous.
    bool allows_anonymous = false;  ///< Admit clients without credentials even if there is a credentials file.
  };
  [[nodiscard]] static Result<std::shared_ptr<ClientAccess>> open(const Options& options);

  [[nodiscard]] Result<void> reload_certificate() { return tls_ ? tls_->reload() : Result<void>{}; }
  [[nodiscard]] Result<void> reload_credentials();

  [[nodiscard]] const std::optional<io::TlsCredentials>& tls() const { return tls_; }
  [[nodiscard]] bool allows_anonymous() const { return options_.allows_anonymous || options_.credentials.empty(); }
  /// Returns the current credentials, or null if there is no credentials file. Never waits for the disk.
  [[nodiscard]] std::shared_ptr<const CredentialTable> table() const;
  /// Returns true if table() would return `known`. Takes no lock.
  [[nodiscard]] bool is_current(const CredentialTable* known) const {
    return current_.load(std::memory_order_relaxed) == known;
  }
  /// Returns true if the last reload of the credentials file failed.
  [[nodiscard]] bool is_stale() const { return is_stale_.load(std::memory_order_relaxed); }

 private:
  explicit ClientAccess(const Options& options) : options_(options) {}
  [[nodiscard]] Result<void> load_table();
  void watch_file();

  Options options_;
  std::optional<io::TlsCredentials> tls_;
  std::mutex reload_mutex_;         // Serializes reloads, so that a slow one cannot undo a newer one.
  mutable std::mutex table_mutex_;  // Guards table_.
  std::shared_ptr<const CredentialTable> table_;
  // A copy of table_.get(), so that is_current() needs no lock. Relaxed, because the pointer is only compared.
  std::atomic<const CredentialTable*> current_ = nullptr;
  std::atomic<bool> is_stale_ = false;  // The last reload failed. Relaxed, because it publishes no other data.
  std::string loaded_version_;          // Only the watcher_ thread uses this field and the next.
  std::string seen_version_;
  std::optional<PeriodicThread> watcher_;
};

}  // namespace lockstep
