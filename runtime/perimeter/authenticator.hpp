// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines the principal (the authenticated identity) of each client connection, and adds TLS to the client ports.
/// Tokens are looked up by hash, so the time of a lookup reveals nothing about valid tokens. Client I/O thread only.

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/io/tls/tls_credentials.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

struct CredentialTable {
  std::unordered_map<std::string, Principal> principals;  ///< Keyed by Credential::id.
  bool has_certificates = false;
};

/// The TLS certificate and the credentials that all client I/O threads of a node share. A background thread reloads the
/// credentials file when it changes. After a failed reload, the previous contents stay in use. Thread-safe.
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

class Authenticator {
 public:
  /// If `access` is null, all clients are anonymous and use plaintext. Both arguments must outlive this object.
  Authenticator(io::Network& sockets, const ClientAccess* access);

  /// Returns the network to use for client I/O: the TLS layer if TLS is enabled, otherwise the plain sockets.
  [[nodiscard]] io::Network& network() { return tls_ ? *tls_ : sockets_; }
  [[nodiscard]] bool uses_tls() const { return tls_.has_value(); }
  [[nodiscard]] bool has_credentials() const { return table_ != nullptr; }
  [[nodiscard]] bool allows_anonymous() const { return access_ == nullptr || access_->allows_anonymous(); }
  [[nodiscard]] bool has_queued_handshakes() const { return tls_ && tls_->has_queued_handshakes(); }

  /// Initializes a new connection. It starts as authenticated only if TLS is off and anonymous clients are allowed.
  /// A local connection never uses TLS.
  void admit(Connection& connection, bool is_local = false) const;
  /// Authenticates a connection by its certificate, if possible. Call when its TLS handshake is complete.
  void finish_handshake(Connection& connection);
  /// Sets the connection's principal from `token`, or from its certificate if `token` is empty. A client with neither
  /// is anonymous, if that is allowed. On failure, returns false and leaves the connection unchanged.
  [[nodiscard]] bool authenticate(Connection& connection, std::string_view token);
  /// Like authenticate(), but takes the id of a credential that the client has already presented (Credential::id), or
  /// "" for none.
  bool identify(Connection& connection, const std::string& credential);

  /// Switches to the latest version of the credentials file, and returns true if it has changed. The caller must then
  /// close each connection for which is_revoked() is true.
  bool follow_credentials();
  /// Returns true if the credentials have changed, or TLS handshakes wait for a poll.
  [[nodiscard]] bool has_work() const {
    return (access_ != nullptr && !access_->is_current(table_.get())) || has_queued_handshakes();
  }
  /// Returns the monotonic time by which an idle thread must call follow_credentials() again.
  [[nodiscard]] std::int64_t deadline_ns(std::int64_t now_ns) const {
    return has_credentials() ? now_ns + std::chrono::nanoseconds(ClientAccess::check_interval).count() : INT64_MAX;
  }
  [[nodiscard]] bool is_revoked(const Connection& connection) const;

 private:
  [[nodiscard]] std::optional<Principal> find(const std::string& credential) const;

  io::Network& sockets_;
  const ClientAccess* access_;
  std::optional<io::TlsNetwork> tls_;
  /// The credentials against which all open connections were last checked.
  std::shared_ptr<const CredentialTable> table_;
};

/// Returns the value that the journal stores instead of a session's secret. The value is a one-way hash, so a reader of
/// the journal cannot resume the session. The hash includes the principal (the client's identity), so another principal
/// cannot resume the session either.
[[nodiscard]] std::uint64_t session_verifier(Principal principal, std::uint64_t secret);

}  // namespace lockstep
