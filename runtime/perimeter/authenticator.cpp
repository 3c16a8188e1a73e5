// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/authenticator.hpp"

#include <openssl/crypto.h>

#include <bit>

#include "runtime/perimeter/credentials_file.hpp"

namespace lockstep {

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
