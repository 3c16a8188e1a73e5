// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TlsCredentials: what this node shows of itself in TLS, and whom it believes: its certificate and private key, and
/// the authority that must have signed the other side's. TLS 1.3 only, both sides show a certificate, no session
/// tickets. No names are compared: whoever the authority signed for belongs here, and who of them it is, is for the
/// owner of the connection to find out.
///
/// Read once, from PEM files, and checked as the other side will; a new certificate wants a new start. Any thread.

#include <cstdint>
#include <memory>
#include <string>

#include "base/error.hpp"

struct ssl_ctx_st;

namespace lockstep::io {

struct TlsFiles {
  std::string certificate;  ///< this node's; behind it whatever stands between it and the authority
  std::string key;          ///< its private key, which nobody but the file's owner may read
  std::string authority;    ///< one certificate or several: while one authority replaces another, both
};

class TlsCredentials {
 public:
  /// An Error (usage) names the file and says what is to be done: also for a certificate that has expired, or that the
  /// authority did not sign.
  [[nodiscard]] static Result<TlsCredentials> load(const TlsFiles& files);

  /// When the first certificate expires of those that vouch for this node: seconds since 1970.
  [[nodiscard]] std::int64_t expiry_s() const { return expiry_s_; }
  /// OpenSSL's SSL_CTX, to make connections of.
  [[nodiscard]] ssl_ctx_st* context() const { return context_.get(); }

 private:
  TlsCredentials() = default;

  std::shared_ptr<ssl_ctx_st> context_;
  std::int64_t expiry_s_ = 0;
};

}  // namespace lockstep::io
