// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/authenticator.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>
#include <sys/stat.h>

#include <algorithm>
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
  if (!options.credentials.empty()) made->files_.emplace_back(options.credentials, &ClientAccess::read_credentials);
  if (!options.jwks.empty()) made->files_.emplace_back(options.jwks, &ClientAccess::read_keys);
  if (made->files_.empty()) return made;
  for (File& file : made->files_) {
    file.loaded_version = file_version(file.path);
    LOCKSTEP_TRY(made->load(file));
  }
  made->watcher_.emplace("credentials", check_interval, [self = made.get()] {
    for (File& file : self->files_) self->watch(file);
  });
  return made;
}

Result<void> ClientAccess::reload_credentials() {
  Result<void> result;
  for (File& file : files_)
    if (const auto loaded = load(file); !loaded && result) result = std::unexpected(loaded.error());
  return result;
}

bool ClientAccess::is_stale() const {
  return std::ranges::any_of(files_, [](const File& file) { return file.is_stale.load(std::memory_order_relaxed); });
}

Result<std::string> ClientAccess::read_credentials(CredentialTable& table) const {
  const std::string text = LOCKSTEP_TRY(read_credentials_file(options_.credentials));
  const auto credentials = LOCKSTEP_TRY(parse_credentials(text, options_.credentials));
  table = {.principals = {}, .keys = table.keys};
  for (const Credential& each : credentials) {
    if (has_jwks() && each.principal >= first_token_principal)
      return fail(
          ErrorCode::usage,
          fmt::format("{}:{}: the principal must be below {}, because signed tokens (--jwks) use the higher ones",
                      options_.credentials, each.line, first_token_principal));
    table.principals.emplace(each.id, each.principal);
    table.has_certificates |= each.is_certificate();
  }
  return pluralize(table.principals.size(), "credential");
}

Result<std::string> ClientAccess::read_keys(CredentialTable& table) const {
  const std::string text = LOCKSTEP_TRY(read_jwks_file(options_.jwks));
  table.keys = LOCKSTEP_TRY(KeySet::parse(text, options_.jwks, options_.token_rules));
  if (table.keys->skipped() != 0)
    log(LogLevel::info, "node", "skipped {} in {}, for encryption or for unsupported algorithms",
        pluralize(table.keys->skipped(), "key"), options_.jwks);
  return pluralize(table.keys->size(), "signing key");
}

/// Loads one file, so that an error in the other cannot delay a revocation.
Result<std::string> ClientAccess::load(File& file) {
  const std::lock_guard reloading(reload_mutex_);
  const std::shared_ptr<const CredentialTable> previous = table();
  const auto next = std::make_shared<CredentialTable>(previous != nullptr ? *previous : CredentialTable());
  Result<std::string> loaded = (this->*file.read)(*next);
  file.is_stale.store(!loaded, std::memory_order_relaxed);
  if (!loaded) return loaded;
  const std::lock_guard lock(table_mutex_);
  table_ = next;
  current_.store(next.get(), std::memory_order_relaxed);
  return loaded;
}

std::shared_ptr<const CredentialTable> ClientAccess::table() const {
  const std::lock_guard lock(table_mutex_);
  return table_;
}

/// Reloads a file once it has changed and then stayed the same for one check interval. Loading a half-written file
/// would revoke the credentials that are still missing from it.
void ClientAccess::watch(File& file) {
  const std::string version = file_version(file.path);
  if (file.seen_version != version) {
    file.seen_version = version;
    return;
  }
  const bool is_new = std::exchange(file.loaded_version, version) != version;
  if (!is_new && !file.is_stale.load(std::memory_order_relaxed)) return;
  if (const auto loaded = load(file))
    log(LogLevel::info, "node", "{} now lists {}", file.path, *loaded);
  else if (is_new)
    log(LogLevel::error, "node", "reload failed, so the previous credentials stay in use: {}", loaded.error().message);
}

Authenticator::Authenticator(io::Network& sockets, const ClientAccess* access, TokenChannel* tokens)
    : sockets_(sockets), access_(access) {
  if (access == nullptr) return;
  LOCKSTEP_ASSERT(access->has_jwks() == (tokens != nullptr), "a node with a JWKS file must have a token verifier");
  if (access->tls()) tls_.emplace(sockets, *access->tls());
  if (tokens != nullptr) tokens_.emplace(*tokens);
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

Authentication Authenticator::authenticate(Connection& connection, std::string_view token) {
  if (connection.authenticated && token.size() == connection.token.size() &&
      (token.empty() ? connection.credential == connection.certificate
                     : CRYPTO_memcmp(token.data(), connection.token.data(), token.size()) == 0))
    return Authentication::accepted;
  // A native-protocol connection may not change its credential after the handshake. Otherwise its subscriptions would
  // survive the revocation of the credential that opened them.
  if (connection.handshake_done) return Authentication::unknown_credential;
  const bool is_listed = identify(connection, token.empty() ? connection.certificate : token_id(token));
  const Authentication outcome = is_listed ? Authentication::accepted : verify(connection, token);
  if (outcome == Authentication::accepted) connection.token = token;
  return outcome;
}

/// Accepts a credential of the credentials file (Credential::id), or "" for none.
bool Authenticator::identify(Connection& connection, const std::string& credential) {
  const std::optional<Principal> principal = find(credential);
  if (!principal) return false;
  connection.authenticated = true;
  connection.principal = *principal;
  connection.credential = credential;
  set_expiry(connection, 0);
  return true;
}

Authentication Authenticator::verify(Connection& connection, std::string_view token) {
  if (!tokens_ || !token.contains('.')) return Authentication::unknown_credential;
  if (token.size() > max_signed_token_bytes) return Authentication::malformed_token;
  const std::optional<VerifiedToken> verified = tokens_->verify(connection, token);
  if (!verified) return Authentication::pending;
  if (verified->outcome != Authentication::accepted) return verified->outcome;
  return accept_signed(connection, {verified->key.data(), verified->key.size()}, verified->principal,
                       verified->expiry_ns);
}

/// Accepts a token that was valid earlier, unless it has expired or its key was removed since then.
Authentication Authenticator::accept_signed(Connection& connection, std::string_view key, Principal principal,
                                            std::int64_t expiry_ns) {
  if (!tokens_ || !table_->keys->contains(key)) return Authentication::unknown_key;
  if (expiry_ns <= token_time_ns_) return Authentication::expired;
  connection.authenticated = true;
  connection.principal = principal;
  connection.credential = key;
  set_expiry(connection, expiry_ns);
  return Authentication::accepted;
}

bool Authenticator::restore(Connection& connection, const KeptConnection& kept) {
  if (kept.token_expiry_ns != 0)
    return accept_signed(connection, kept.credential, kept.principal, kept.token_expiry_ns) == Authentication::accepted;
  return kept.credential.empty() || identify(connection, kept.credential);
}

void Authenticator::sign_out(Connection& connection) {
  connection.authenticated = false;
  connection.credential.clear();
  connection.token.clear();
  set_expiry(connection, 0);
}

void Authenticator::forget(Connection& connection) {
  set_expiry(connection, 0);
  if (tokens_) tokens_->forget(connection);
}

void Authenticator::set_expiry(Connection& connection, std::int64_t expiry_ns) {
  if (connection.token_expiry_ns != 0) expiries_.erase({connection.token_expiry_ns, connection.usage.serial});
  connection.token_expiry_ns = expiry_ns;
  if (expiry_ns != 0) expiries_.emplace(std::pair(expiry_ns, connection.usage.serial), &connection);
}

Connection* Authenticator::next_expired(const Now& now) {
  token_time_ns_ = tokens_->time_ns(now);
  return !expiries_.empty() && expiries_.begin()->first.first <= token_time_ns_ ? expiries_.begin()->second : nullptr;
}

/// Returns the time until the thread must poll for the sake of signed tokens, which is at most check_interval_ns.
std::int64_t Authenticator::token_wait_ns(const Now& now) const {
  if (tokens_->can_submit()) return 0;
  if (expiries_.empty()) return check_interval_ns;
  return std::clamp<std::int64_t>(expiries_.begin()->first.first - tokens_->time_ns(now), 0, check_interval_ns);
}

std::optional<Principal> Authenticator::find(const std::string& credential) const {
  if (credential.empty() && allows_anonymous()) return anonymous;
  if (table_ == nullptr) return std::nullopt;
  const auto found = table_->principals.find(credential);
  return found == table_->principals.end() ? std::nullopt : std::optional(found->second);
}

bool Authenticator::is_revoked(const Connection& connection) const {
  if (connection.token_expiry_ns != 0) return !table_->keys->contains(connection.credential);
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
