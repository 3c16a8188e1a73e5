// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/authenticator.hpp"

#include <openssl/crypto.h>

#include <algorithm>
#include <array>
#include <bit>

#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/credentials_file.hpp"

namespace lockstep {

Authenticator::Authenticator(io::Network& sockets, const ClientAccess* access, TokenChannel* tokens,
                             const BlockedPrincipals* blocked)
    : sockets_(sockets), access_(access) {
  if (access == nullptr) return;
  LOCKSTEP_ASSERT(access->has_jwks() == (tokens != nullptr), "a node with a JWKS file must have a token verifier");
  if (access->tls()) tls_.emplace(sockets, *access->tls());
  if (tokens != nullptr) tokens_.emplace(*tokens);
  follow_credentials();
  if (has_credentials()) blocks_ = blocked;
}

ClientIdentity Authenticator::admit(const ClientOrigin& origin, bool is_local) const {
  ClientIdentity client(origin);
  client.tls_ = tls_ && !is_local ? TlsState::handshaking : TlsState::off;
  client.is_authenticated_ = client.tls_ == TlsState::off && allows_anonymous();
  return client;
}

void Authenticator::finish_handshake(ClientIdentity& client, io::ConnectionId id) {
  client.tls_ = TlsState::established;
  if (const std::string der = tls_->peer_certificate(id); !der.empty()) client.certificate_ = certificate_id(der);
  identify(client, client.certificate_);
}

bool Authenticator::is_authenticated_by(const ClientIdentity& client, std::string_view token) {
  if (!client.is_authenticated_ || token.size() != client.token_.size()) return false;
  if (token.empty()) return client.credential_ == client.certificate_;
  return CRYPTO_memcmp(token.data(), client.token_.data(), token.size()) == 0;
}

Authentication Authenticator::authenticate(ClientIdentity& client, std::string_view token) {
  if (is_authenticated_by(client, token)) return Authentication::accepted;

  Authentication outcome = identify(client, token.empty() ? client.certificate_ : token_id(token));
  if (outcome == Authentication::unknown_credential) outcome = verify(client, token);
  if (outcome == Authentication::accepted) client.token_ = token;
  return outcome;
}

/// Accepts a credential of the credentials file (Credential::id), or "" for none.
Authentication Authenticator::identify(ClientIdentity& client, const std::string& credential) {
  const std::optional<Principal> principal = find(credential);
  if (!principal) return Authentication::unknown_credential;
  if (is_blocked(*principal)) return Authentication::blocked;
  client.is_authenticated_ = true;
  client.principal_ = *principal;
  client.credential_ = credential;
  set_expiry(client, 0);
  return Authentication::accepted;
}

Authentication Authenticator::verify(ClientIdentity& client, std::string_view token) {
  if (!tokens_ || !token.contains('.')) return Authentication::unknown_credential;
  if (token.size() > max_signed_token_bytes) return Authentication::malformed_token;
  const std::optional<VerifiedToken> verified = tokens_->verify(client, token);
  if (!verified) return Authentication::pending;
  if (verified->outcome != Authentication::accepted) return verified->outcome;
  return accept_signed(client, {verified->key.data(), verified->key.size()}, verified->principal, verified->expiry_ns);
}

/// Accepts a token that was valid earlier, unless it has expired or its key was removed since then.
Authentication Authenticator::accept_signed(ClientIdentity& client, std::string_view key, Principal principal,
                                            std::int64_t expiry_ns) {
  if (!tokens_ || !table_->has_key(key)) return Authentication::removed_key;
  if (expiry_ns <= token_time_ns_) return Authentication::expired;
  if (is_blocked(principal)) return Authentication::blocked;
  client.is_authenticated_ = true;
  client.principal_ = principal;
  client.credential_ = key;
  set_expiry(client, expiry_ns);
  return Authentication::accepted;
}

bool Authenticator::restore(ClientIdentity& client, const SavedIdentity& saved) {
  if (saved.token_expiry_ns != 0)
    return accept_signed(client, saved.credential, saved.principal, saved.token_expiry_ns) == Authentication::accepted;
  return saved.credential.empty() || identify(client, saved.credential) == Authentication::accepted;
}

void Authenticator::sign_out(ClientIdentity& client) {
  client.is_authenticated_ = false;
  client.credential_.clear();
  client.token_.clear();
  set_expiry(client, 0);
}

void Authenticator::forget(ClientIdentity& client) {
  set_expiry(client, 0);
  if (tokens_) tokens_->forget(client);
}

void Authenticator::set_expiry(ClientIdentity& client, std::int64_t expiry_ns) {
  if (client.token_expiry_ns_ != 0) expiries_.erase({client.token_expiry_ns_, client.origin_.serial});
  client.token_expiry_ns_ = expiry_ns;
  if (expiry_ns != 0) expiries_.emplace(std::pair(expiry_ns, client.origin_.serial), &client);
}

ClientIdentity* Authenticator::next_expired(const Now& now) {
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

bool Authenticator::is_revoked(const ClientIdentity& client) const {
  if (client.token_expiry_ns_ != 0) return !table_->has_key(client.credential_);
  return client.is_authenticated_ && find(client.credential_) != client.principal_;
}

[[gnu::no_stack_protector]] bool Authenticator::follow_credentials() {
  if (access_ == nullptr || access_->is_current(table_.get())) return false;
  table_ = access_->table();
  // Certificate requests are never turned off again, even if the file no longer lists any certificate. Otherwise a
  // client with a revoked certificate would not be asked for it, and could be admitted as anonymous.
  if (tls_ && table_->has_certificates) tls_->request_certificates();
  return true;
}

void Authenticator::follow_blocks() {
  blocked_version_ = blocks_->version();
  blocked_ = blocks_->list();
}

bool Authenticator::is_blocked(Principal principal) const {
  return std::ranges::binary_search(blocked_, principal);
}

std::uint64_t session_verifier(Principal principal, std::uint64_t secret) {
  const std::uint64_t input[] = {principal, secret};
  return std::bit_cast<std::array<std::uint64_t, 4>>(sha256({reinterpret_cast<const char*>(input), sizeof input}))[0];
}

}  // namespace lockstep
