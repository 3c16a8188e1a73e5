// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps OpenSSL from decoding the certificates of a handshake if that could occupy the thread for long.
///
/// OpenSSL decodes every key of a chain before it checks anything. A key with explicit curve parameters can take most
/// of a second, because its sender chooses the prime for a modular square root. RFC 5480, section 2.1.1, forbids such
/// keys. An ordinary key takes under a millisecond, so the length of a chain is limited too.
///
/// The message callback sees a chain before it is decoded, but cannot end the handshake. The screen therefore makes a
/// library context without algorithms the default of this thread, until it is destroyed. The handshake then fails.

#include <openssl/types.h>

#include <cstddef>
#include <string_view>

namespace lockstep::io {

class CertificateScreen {
 public:
  static constexpr std::size_t max_certificates = 10;

  /// Screens what `ssl` reads on this thread. Call only OpenSSL functions for `ssl` until the destruction.
  explicit CertificateScreen(SSL* ssl);
  CertificateScreen(const CertificateScreen&) = delete;
  ~CertificateScreen();

  /// Returns why a chain was rejected, or an empty string.
  [[nodiscard]] std::string_view rejection() const { return rejection_; }

 private:
  static void on_message(int is_sent, int version, int type, const void* bytes, std::size_t size, SSL*, void* screen);

  SSL* ssl_;
  std::string_view rejection_;
  OSSL_LIB_CTX* usual_context_ = nullptr;  ///< Set after a rejection.
};

}  // namespace lockstep::io
