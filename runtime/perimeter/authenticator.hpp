// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines the principal (the authenticated identity) of each client connection, and adds TLS to the client ports.
/// Tokens are looked up by hash, so the time of a lookup reveals nothing about valid tokens. A signed token is
/// verified on another thread (token_verifier.hpp), and is valid until it expires or its key is removed. Client I/O
/// thread only.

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
#include <utility>
#include <vector>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/io/tls/tls_credentials.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/key_refresher.hpp"
#include "runtime/perimeter/signed_token.hpp"
#include "runtime/perimeter/token_verifier.hpp"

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

class Authenticator {
 public:
  /// If `access` is null, all clients are anonymous and use plaintext. `tokens` is required if `access` has a JWKS
  /// file. `blocked` may be null. All arguments must outlive this object.
  Authenticator(io::Network& sockets, const ClientAccess* access, TokenChannel* tokens,
                const BlockedPrincipals* blocked);

  /// Returns the network to use for client I/O: the TLS layer if TLS is enabled, otherwise the plain sockets.
  [[nodiscard]] io::Network& network() { return tls_ ? *tls_ : sockets_; }
  [[nodiscard]] bool uses_tls() const { return tls_.has_value(); }
  [[nodiscard]] bool has_credentials() const { return table_ != nullptr; }
  [[nodiscard]] bool allows_anonymous() const { return access_ == nullptr || access_->allows_anonymous(); }
  /// Requires uses_tls().
  [[nodiscard]] io::TlsNetwork& tls() { return *tls_; }

  /// Initializes a new connection. It starts as authenticated only if TLS is off and anonymous clients are allowed.
  /// A local connection never uses TLS.
  void admit(Connection& connection, bool is_local = false) const;
  /// Authenticates a connection by its certificate, if possible. Call when its TLS handshake is complete.
  void finish_handshake(Connection& connection);
  /// Sets the connection's principal from `token`, or from its certificate if `token` is empty. A client with neither
  /// is anonymous, if that is allowed. Any outcome but `accepted` leaves the connection unchanged. After `pending`,
  /// call again with the same token once next_verified() has returned the connection.
  [[nodiscard]] Authentication authenticate(Connection& connection, std::string_view token);
  /// Gives a connection the credential that it had before an upgrade. Returns false if that is no longer valid.
  [[nodiscard]] bool restore(Connection& connection, const KeptConnection& kept);
  /// Makes the connection unauthenticated.
  void sign_out(Connection& connection);
  /// Drops all references to a connection that is closing. Call before ClientShares::remove().
  void forget(Connection& connection);

  /// The next three functions require this.
  [[nodiscard]] bool takes_signed_tokens() const { return tokens_.has_value(); }
  /// Returns a connection whose token has expired, or null. The caller must call sign_out() or forget() for it. Call
  /// this function first in each poll, because it also sets the time for authenticate() and restore().
  [[nodiscard]] Connection* next_expired(const Now& now);
  /// Returns a connection whose token has just been verified, or null. Call follow_credentials() afterwards, because
  /// the verifier may have used newer keys.
  [[nodiscard]] Connection* next_verified() { return tokens_->next_verified(); }
  /// Passes waiting tokens to the verifier, and returns their number.
  int submit_tokens() { return tokens_->submit(); }
  /// Thread-safe.
  [[nodiscard]] bool has_verified_tokens() const { return tokens_ && tokens_->has_results(); }

  /// Switches to the latest credentials and keys, and returns true if they have changed. The caller must then
  /// close each connection for which is_revoked() is true.
  bool follow_credentials();
  /// Returns true if the credentials have changed, a token has expired, or tokens wait for a poll.
  [[nodiscard]] bool has_work(const Now& now) const {
    if (access_ == nullptr) return false;
    return !access_->is_current(table_.get()) || have_blocks_changed() || (tokens_ && token_wait_ns(now) == 0);
  }
  /// Returns the monotonic time by which an idle thread must poll again.
  [[nodiscard]] std::int64_t deadline_ns(const Now& now) const {
    return has_credentials() ? now.steady_ns + (tokens_ ? token_wait_ns(now) : check_interval_ns) : INT64_MAX;
  }
  [[nodiscard]] bool is_revoked(const Connection& connection) const;

  [[nodiscard]] bool have_blocks_changed() const {
    return blocks_ != nullptr && blocks_->version() != blocked_version_;
  }
  /// Switches to the latest set of blocked principals. Requires have_blocks_changed(). The caller must then close
  /// their connections.
  void follow_blocks();
  [[nodiscard]] bool is_blocked(Principal principal) const;

 private:
  static constexpr std::int64_t check_interval_ns = std::chrono::nanoseconds(ClientAccess::check_interval).count();

  [[nodiscard]] std::optional<Principal> find(const std::string& credential) const;
  Authentication identify(Connection& connection, const std::string& credential);
  [[nodiscard]] Authentication verify(Connection& connection, std::string_view token);
  [[nodiscard]] Authentication accept_signed(Connection& connection, std::string_view key, Principal principal,
                                             std::int64_t expiry_ns);
  void set_expiry(Connection& connection, std::int64_t expiry_ns);
  [[nodiscard]] std::int64_t token_wait_ns(const Now& now) const;

  io::Network& sockets_;
  const ClientAccess* access_;
  std::optional<io::TlsNetwork> tls_;
  /// The credentials against which all open connections were last checked.
  std::shared_ptr<const CredentialTable> table_;
  std::optional<TokenQueue> tokens_;
  /// The connections with a signed token, by Connection::token_expiry_ns and ConnectionUsage::serial.
  std::map<std::pair<std::int64_t, std::uint64_t>, Connection*> expiries_;
  std::int64_t token_time_ns_ = 0;
  const BlockedPrincipals* blocks_ = nullptr;  // Null if all clients are anonymous.
  std::vector<Principal> blocked_;             // The sorted copy against which all open connections were last checked.
  std::uint64_t blocked_version_ = 0;
};

/// Returns the value that the journal stores instead of a session's secret. The value is a one-way hash, so a reader of
/// the journal cannot resume the session. The hash includes the principal (the client's identity), so another principal
/// cannot resume the session either.
[[nodiscard]] std::uint64_t session_verifier(Principal principal, std::uint64_t secret);

}  // namespace lockstep
