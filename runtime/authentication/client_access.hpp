// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stop_token>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "runtime/authentication/key_refresher.hpp"
#include "runtime/authentication/signed_token.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep {

struct CredentialTable {
  std::unordered_map<std::string, Principal> principals;  ///< Keyed by Credential::id.
  bool has_certificates = false;
  std::vector<std::shared_ptr<const KeySet>> keys;  ///< One set for each of ClientAccess::Options::issuers.

  [[nodiscard]] bool has_key(std::string_view fingerprint) const;
};

/// Returns the body at an HTTPS URL, in bounded time. Fails soon after a stop is requested. Thread-safe.
using Download = std::function<Result<std::string>(const std::string& url, const std::stop_token&)>;

/// The TLS certificate and the credentials that all client I/O threads of a node share. A background thread reloads the
/// credentials file and the JWKS files when they change. Each JWKS URL has its own thread, so a slow provider delays
/// neither a revocation nor another provider's keys. After a failed reload, the previous contents stay in use.
/// Thread-safe.
class ClientAccess {
 public:
  static constexpr std::chrono::milliseconds check_interval{200};

  struct Options {
    io::TlsFiles tls = {};          ///< An empty `certificate` disables TLS.
    std::string credentials = {};   ///< Path of the credentials file, or empty.
    bool allows_anonymous = false;  ///< Admit clients without credentials even if there is a file or an issuer.
    std::vector<TrustedIssuer> issuers = {};  ///< Their names differ, and only the first may have a principal claim.
    std::string directory = {};               ///< Contains the copies of downloaded keys.
    Download download = {};                   ///< If empty, an issuer with a URL has only the keys of its copy.
  };
  /// Fails if a file is invalid, but not if a provider is down. Waits up to 3 s for the keys of URLs without a copy.
  [[nodiscard]] static Result<std::shared_ptr<ClientAccess>> open(const Options& options);
  /// Cancels the running downloads.
  ~ClientAccess();
  /// Starts to save copies of downloaded keys. Call once this process has locked Options::directory.
  void keep_copies();

  [[nodiscard]] Result<void> reload_certificate() { return tls_ ? tls_->reload() : Result<void>{}; }
  /// Reloads each file and returns the first error. Also requests a download of each URL, without waiting for it.
  [[nodiscard]] Result<void> reload_credentials();

  [[nodiscard]] const std::optional<io::TlsCredentials>& tls() const { return tls_; }
  [[nodiscard]] bool allows_anonymous() const { return options_.allows_anonymous || (files_.empty() && !has_jwks()); }
  [[nodiscard]] bool has_jwks() const { return !options_.issuers.empty(); }
  /// Returns the current credentials, or null if the node has no file and no issuer. Never waits for the disk.
  [[nodiscard]] std::shared_ptr<const CredentialTable> table() const;
  /// Returns true if table() would return `known`. Takes no lock.
  [[nodiscard]] bool is_current(const CredentialTable* known) const {
    return current_.load(std::memory_order_relaxed) == known;
  }
  /// Returns true if the last reload of a file failed, or if the keys of a URL are stale.
  [[nodiscard]] bool is_stale() const;

  /// Calls KeySet::verify() for the issuer that the token names. Requests a download if newer keys might verify it.
  [[nodiscard]] VerifiedToken verify(std::string_view token, std::int64_t now_ns, const HashSecret& hash_secret) const;
  /// Calls KeySet::principal_of() for `issuer`, which may be empty if the node has only one. Fails with
  /// ErrorCode::incomplete if the hash secret is needed but unknown, and otherwise with ErrorCode::usage.
  [[nodiscard]] Result<Principal> principal_of(std::string_view issuer, std::string_view subject,
                                               const HashSecret& hash_secret) const;

 private:
  struct File {
    std::string path;
    /// Replaces this file's part of the table, and returns a description of that part.
    std::function<Result<std::string>(CredentialTable&)> read;
    std::string loaded_version = {};  // Only the watcher_ thread uses this field and the next.
    std::string seen_version = {};
    std::atomic<bool> is_stale = false;  // The last reload failed. Relaxed, because it publishes no other data.
  };

  explicit ClientAccess(const Options& options) : options_(options) {}
  [[nodiscard]] Result<std::string> read_credentials(CredentialTable& table) const;
  [[nodiscard]] Result<std::string> read_keys(std::size_t issuer, CredentialTable& table) const;
  [[nodiscard]] std::optional<std::size_t> find_issuer(std::string_view name) const;
  void add_issuer(std::size_t issuer);
  [[nodiscard]] Result<void> install_keys(std::size_t issuer, const std::string& source, const std::string& text);
  void start_downloads();
  void publish(CredentialTable next);
  [[nodiscard]] Result<std::string> load(File& file);
  void watch(File& file);

  Options options_;
  std::optional<io::TlsCredentials> tls_;
  std::mutex reload_mutex_;         // Serializes reloads, so that a slow one cannot undo a newer one.
  mutable std::mutex table_mutex_;  // Guards table_.
  std::shared_ptr<const CredentialTable> table_;
  // A copy of table_.get(), so that is_current() needs no lock. Relaxed, because the pointer is only compared.
  std::atomic<const CredentialTable*> current_ = nullptr;
  std::deque<File> files_;
  std::optional<PeriodicThread> watcher_;
  std::map<std::size_t, std::unique_ptr<KeyRefresher>> refreshers_;  // By the index of the issuer.
  std::stop_source stop_downloads_;
  std::deque<PeriodicThread> downloaders_;
};

}  // namespace lockstep
