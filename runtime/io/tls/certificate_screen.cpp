// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/tls/certificate_screen.hpp"

#include <openssl/provider.h>
#include <openssl/ssl.h>

#include <algorithm>

#include "lockstep/detail/assert.hpp"

namespace lockstep::io {

namespace {

/// Removes a vector from the start of `rest`, and returns its content (RFC 8446, 3.4). A cut vector takes all.
std::string_view take_tls_vector(std::string_view& rest, std::size_t length_bytes) {
  std::size_t length = 0;
  for (const char byte : rest.substr(0, length_bytes)) length = length << 8U | static_cast<unsigned char>(byte);
  rest.remove_prefix(std::min(length_bytes, rest.size()));

  const std::string_view content = rest.substr(0, length);
  rest.remove_prefix(content.size());
  return content;
}

/// `message` is a Certificate message without its type (RFC 8446, 4.4.2).
std::size_t count_certificates(std::string_view message) {
  std::string_view body = take_tls_vector(message, 3);
  take_tls_vector(body, 1);  // The context of the request.

  std::size_t count = 0;
  for (std::string_view entries = take_tls_vector(body, 3); !entries.empty(); ++count) {
    take_tls_vector(entries, 3);  // The certificate.
    take_tls_vector(entries, 2);  // Its extensions.
  }
  return count;
}

/// Explicit parameters name their kind of field by one of these two identifiers (RFC 3279, 2.3.5). The content of an
/// identifier has only one encoding, even in BER.
bool has_explicit_curve(std::string_view message) {
  return message.contains("\x2a\x86\x48\xce\x3d\x01\x01") || message.contains("\x2a\x86\x48\xce\x3d\x01\x02");
}

OSSL_LIB_CTX* context_without_algorithms() {
  static OSSL_LIB_CTX* const context = [] {
    OSSL_LIB_CTX* const made = OSSL_LIB_CTX_new();
    LOCKSTEP_ASSERT(made != nullptr && OSSL_PROVIDER_load(made, "null") != nullptr, "OpenSSL is out of memory");
    return made;
  }();
  return context;
}

}  // namespace

CertificateScreen::CertificateScreen(SSL* ssl) : ssl_(ssl) {
  SSL_set_msg_callback(ssl_, on_message);
  SSL_set_msg_callback_arg(ssl_, this);
}

CertificateScreen::~CertificateScreen() {
  SSL_set_msg_callback(ssl_, nullptr);
  if (usual_context_ != nullptr) OSSL_LIB_CTX_set0_default(usual_context_);
}

void CertificateScreen::on_message(int is_sent, int, int type, const void* bytes, std::size_t size, SSL*,
                                   void* screen) {
  auto& self = *static_cast<CertificateScreen*>(screen);
  const std::string_view message(static_cast<const char*>(bytes), size);
  const bool is_chain = is_sent == 0 && type == SSL3_RT_HANDSHAKE && message.starts_with(char{SSL3_MT_CERTIFICATE});
  if (!is_chain || !self.rejection_.empty()) return;

  if (has_explicit_curve(message))
    self.rejection_ = "a key has explicit curve parameters; use a named curve";
  else if (count_certificates(message.substr(1)) > max_certificates)
    self.rejection_ = "the chain has more than 10 certificates";
  if (!self.rejection_.empty()) self.usual_context_ = OSSL_LIB_CTX_set0_default(context_without_algorithms());
}

}  // namespace lockstep::io
