// SPDX-License-Identifier: Apache-2.0
#include "server/admin/membership_proof.hpp"

#include <fmt/format.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <sys/socket.h>

#include <array>
#include <cstdint>
#include <optional>
#include <utility>

#include "base/clock.hpp"
#include "base/openssl_support.hpp"
#include "base/text.hpp"
#include "clients/cpp/socket.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

constexpr std::size_t ed25519_key_bytes = 32;
constexpr std::size_t ed25519_signature_bytes = 64;

using SignatureContext = std::unique_ptr<EVP_MD_CTX, decltype(&EVP_MD_CTX_free)>;

std::array<unsigned char, 32> proof_message(std::string_view nonce, std::string_view binding) {
  return sha256(fmt::format("lockstep membership proof 1 {} {} {}", nonce.size(), nonce, binding));
}

template <std::size_t size>
std::optional<std::array<unsigned char, size>> bytes_of_hex(const std::string& text) {
  std::array<unsigned char, size> bytes{};
  std::size_t decoded = 0;
  if (text.size() != 2 * size || OPENSSL_hexstr2buf_ex(bytes.data(), size, &decoded, text.c_str(), '\0') != 1)
    return std::nullopt;
  return decoded == size ? std::optional(bytes) : std::nullopt;
}

/// Returns 0 before Linux 5.14.
std::uint64_t network_namespace_of(int socket) {
  constexpr int netns_cookie = 71;  // SO_NETNS_COOKIE, which older headers lack.
  std::uint64_t cookie = 0;
  socklen_t bytes = sizeof cookie;
  ::getsockopt(socket, SOL_SOCKET, netns_cookie, &cookie, &bytes);
  return cookie;
}

}  // namespace

std::string channel_binding(const client::ClientSocket& socket, ConnectionEnd end) {
  if (const std::string session = socket.tls_channel_binding(); !session.empty()) return "tls " + session;

  // Every host has the same loopback addresses, so a relay on another host could copy the two endpoints.
  auto [from, to] = io::endpoints_of(socket.descriptor());
  if (end == ConnectionEnd::server) std::swap(from, to);
  return fmt::format("tcp {} {} {} {}", SystemClock().boot_id(), network_namespace_of(socket.descriptor()), from.text(),
                     to.text());
}

Result<MembershipKey> MembershipKey::derive(std::span<const std::byte> cluster_key) {
  const std::string_view secret(reinterpret_cast<const char*>(cluster_key.data()), cluster_key.size());
  const auto seed = sha256(fmt::format("lockstep membership key 1 {}", secret));

  MembershipKey derived;
  derived.key_.reset(EVP_PKEY_new_raw_private_key(EVP_PKEY_ED25519, nullptr, seed.data(), seed.size()), EVP_PKEY_free);
  std::array<unsigned char, ed25519_key_bytes> public_key{};
  std::size_t bytes = public_key.size();
  if (derived.key_ == nullptr || EVP_PKEY_get_raw_public_key(derived.key_.get(), public_key.data(), &bytes) != 1)
    return fail(ErrorCode::unsupported, "cannot derive an Ed25519 key from the cluster key: " + openssl_error());

  derived.public_key_ = hex_bytes(public_key);
  return derived;
}

Result<std::string> MembershipKey::prove(std::string_view nonce, std::string_view binding) const {
  const auto message = proof_message(nonce, binding);
  const SignatureContext context(EVP_MD_CTX_new(), EVP_MD_CTX_free);
  std::array<unsigned char, ed25519_signature_bytes> signature{};
  std::size_t bytes = signature.size();

  if (context == nullptr || EVP_DigestSignInit(context.get(), nullptr, nullptr, nullptr, key_.get()) != 1 ||
      EVP_DigestSign(context.get(), signature.data(), &bytes, message.data(), message.size()) != 1)
    return fail(ErrorCode::io, "cannot sign the proof of membership: " + openssl_error());
  return hex_bytes(signature);
}

bool is_valid_proof(const std::string& proof, const std::string& public_key, std::string_view nonce,
                    std::string_view binding) {
  const auto signature = bytes_of_hex<ed25519_signature_bytes>(proof);
  const auto raw_key = bytes_of_hex<ed25519_key_bytes>(public_key);
  const std::unique_ptr<EVP_PKEY, decltype(&EVP_PKEY_free)> key(
      raw_key ? EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, nullptr, raw_key->data(), raw_key->size()) : nullptr,
      EVP_PKEY_free);

  const auto message = proof_message(nonce, binding);
  const SignatureContext context(EVP_MD_CTX_new(), EVP_MD_CTX_free);
  const bool is_valid =
      signature && key != nullptr && context != nullptr &&
      EVP_DigestVerifyInit(context.get(), nullptr, nullptr, nullptr, key.get()) == 1 &&
      EVP_DigestVerify(context.get(), signature->data(), signature->size(), message.data(), message.size()) == 1;
  ERR_clear_error();
  return is_valid;
}

}  // namespace lockstep
