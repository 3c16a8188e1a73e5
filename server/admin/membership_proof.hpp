// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a member prove to a command that it has the cluster key, before the command sends it the operator's token.
///
/// All members derive the same Ed25519 key pair from the cluster key. A command takes the public key from the status of
/// a member that the operator has named. It sends any other member GET /proof?nonce=HEX. The reply is a signature of
/// the nonce and the channel binding, so it is of no use on another connection. The token then follows on the same
/// connection. Keys and signatures are in hexadecimal. All functions are thread-safe.

#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <string_view>

#include "base/error.hpp"

struct evp_pkey_st;

namespace lockstep {
namespace client {
class ClientSocket;
}

enum class ConnectionEnd : bool { client, server };

/// Returns a value that both ends of a connection compute, and that no other open connection has. With TLS, it comes
/// from the session. Without TLS, both ends must be in one network namespace of one host.
[[nodiscard]] std::string channel_binding(const client::ClientSocket& socket, ConnectionEnd end);

class MembershipKey {
 public:
  [[nodiscard]] static Result<MembershipKey> derive(std::span<const std::byte> cluster_key);

  [[nodiscard]] const std::string& public_key() const { return public_key_; }
  [[nodiscard]] Result<std::string> prove(std::string_view nonce, std::string_view binding) const;

 private:
  std::shared_ptr<evp_pkey_st> key_;
  std::string public_key_;
};

/// Returns true if `proof` is the result of MembershipKey::prove() for these values. The key and the proof are
/// untrusted.
[[nodiscard]] bool is_valid_proof(const std::string& proof, const std::string& public_key, std::string_view nonce,
                                  std::string_view binding);

}  // namespace lockstep
