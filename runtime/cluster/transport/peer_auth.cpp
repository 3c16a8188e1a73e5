// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/peer_auth.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>

#include <cstring>

#include "lockstep/detail/assert.hpp"
#include "runtime/io/private_file.hpp"

namespace lockstep::cluster {

namespace {

constexpr char purpose[] = "lockstep peer proof 1";

}  // namespace

Result<ClusterKey> read_cluster_key(const std::string& path) {
  auto text = LOCKSTEP_TRY(io::read_private_file("the cluster key", path));
  if (text.ends_with('\n')) text.pop_back();
  if (text.size() < min_cluster_key_bytes)
    return fail(ErrorCode::usage,
                fmt::format("the cluster key {} has {} bytes, fewer than {}; generate one with 'openssl rand -hex 32'",
                            path, text.size(), min_cluster_key_bytes));
  const auto bytes = std::as_bytes(std::span(text));
  return ClusterKey{bytes.begin(), bytes.end()};
}

PeerProof prove(const ClusterKey& key, PeerSide side, const PeerHello& own, const PeerHello& other) {
  unsigned char wire_bytes[sizeof purpose + 1 + 2 * sizeof(PeerHello)];
  std::memcpy(wire_bytes, purpose, sizeof purpose);
  wire_bytes[sizeof purpose] = static_cast<unsigned char>(side);
  std::memcpy(wire_bytes + sizeof purpose + 1, &own, sizeof own);
  std::memcpy(wire_bytes + sizeof purpose + 1 + sizeof own, &other, sizeof other);
  PeerProof proof;
  unsigned int bytes = 0;
  const auto* const made =
      HMAC(EVP_sha256(), key.data(), static_cast<int>(key.size()), wire_bytes, sizeof wire_bytes, proof.mac, &bytes);
  LOCKSTEP_ASSERT(made != nullptr && bytes == sizeof proof.mac, "HMAC-SHA256 must succeed");
  return proof;
}

bool is_equal(const PeerProof& one, const PeerProof& other) {
  return CRYPTO_memcmp(one.mac, other.mac, sizeof one.mac) == 0;
}

}  // namespace lockstep::cluster
