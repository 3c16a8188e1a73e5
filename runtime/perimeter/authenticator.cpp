// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/authenticator.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>
#include <sys/stat.h>

#include <bit>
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
  if (seen_version_ != version) {
    seen_version_ = version;
    return;
  }
  const bool is_new = std::exchange(loaded_version_, version) != version;
  if (!is_new && !is_stale()) return;
  if (const auto loaded = reload_credentials())
    log(LogLevel::info, "node", "{} now lists {}", options_.credentials,
        pluralize(table()->principals.size(), "credential"));
  else if (is_new)
    log(LogLevel::error, "node", "reload failed, so the previous credentials stay in use: {}", loaded.error().message);
}

Authenticator::Authenticator(io::Network& sockets, const ClientAccess* access) : sockets_(sockets), access_(access) {
  if (access == nullptr) return;
  if (access->tls()) tls_.emplace(sockets, *access->tls());
  follow_credentials();
}

void Authenticator::admit(Connection& connection, bool is_local) const {
  connection.tls = tls_ && !is_local ? TlsState::handshaking : TlsState::off;
  connection.authenticated = connection.tls == TlsState::off && allows_anonymous();
}

void Authenticator::finish_handshake(Connection& connection) {
  connection.tls = TlsState::established;
  if (const std::string der = tls_->peer_certificate(connection.id); !der.empty())
    connection.certificate = certificate_id(der);
  identify(connection, connection.certificate);
}

bool Authenticator::authenticate(Connection& connection, std::string_view token) {
  if (connection.authenticated && token.size() == connection.token.size() &&
      (token.empty() ? connection.credential == connection.certificate
                     : CRYPTO_memcmp(token.data(), connection.token.data(), token.size()) == 0))
    return true;
  // A native-protocol connection may not change its credential after the handshake. Otherwise its subscriptions would
  // survive the revocation of the credential that opened them.
  if (connection.handshake_done) return false;
  if (!identify(connection, token.empty() ? connection.certificate : token_id(token))) return false;
  connection.token = token;
  return true;
}

bool Authenticator::identify(Connection& connection, const std::string& credential) {
  const std::optional<Principal> principal = find(credential);
  if (!principal) return false;
  connection.authenticated = true;
  connection.principal = *principal;
  connection.credential = credential;
  return true;
}

std::optional<Principal> Authenticator::find(const std::string& credential) const {
  if (credential.empty() && allows_anonymous()) return anonymous;
  if (table_ == nullptr) return std::nullopt;
  const auto found = table_->principals.find(credential);
  return found == table_->principals.end() ? std::nullopt : std::optional(found->second);
}

bool Authenticator::is_revoked(const Connection& connection) const {
  return connection.authenticated && find(connection.credential) != connection.principal;
}

bool Authenticator::follow_credentials() {
  if (access_ == nullptr || access_->is_current(table_.get())) return false;
  table_ = access_->table();
  // Certificate requests are never turned off again, even if the file no longer lists any certificate. Otherwise a
  // client with a revoked certificate would not be asked for it, and could be admitted as anonymous.
  if (tls_ && table_->has_certificates) tls_->request_certificates();
  return true;
}

std::uint64_t session_verifier(Principal principal, std::uint64_t secret) {
  const std::uint64_t input[] = {principal, secret};
  return std::bit_cast<std::array<std::uint64_t, 4>>(sha256({reinterpret_cast<const char*>(input), sizeof input}))[0];
}

}  // namespace lockstep
