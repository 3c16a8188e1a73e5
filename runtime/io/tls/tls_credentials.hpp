// SPDX-License-Identifier: Apache-2.0
#pragma once

/// This node's certificate, private key and trusted CAs. Connections use TLS 1.3 without session tickets.
///
/// A certificate identifies a cluster member if it is signed by a trusted CA and allows both client and server
/// authentication. The port for other members accepts only such certificates, and the client ports reject them. Host
/// names are not checked, so the caller must establish who the other side is.
///
/// Copies share their state, so reload() affects the new connections of all copies. Thread-safe.

#include <cstdint>
#include <memory>
#include <string>

#include "base/error.hpp"

struct ssl_ctx_st;

namespace lockstep::io {

struct TlsFiles {
  std::string certificate;  ///< This node's certificate, followed by any intermediates.
  std::string key;          ///< Private key. Must be accessible only to the file's owner.
  /// CA certificates. Include the old and the new CA during rotation. If empty, no peer is trusted.
  std::string authority;
  /// If set, a certificate that is expired or not yet valid is logged as an error but still loaded. Requires an empty
  /// `authority`.
  bool allows_wrong_dates = false;
  /// True if these credentials are for the client ports. `authority` is then used only to recognize and reject the
  /// certificates of cluster members, and need not have signed `certificate`.
  bool serves_clients = false;
};

class TlsCredentials {
 public:
  /// Loads and verifies the files. Fails with ErrorCode::usage if they are invalid, expired or not signed by the CA.
  [[nodiscard]] static Result<TlsCredentials> load(const TlsFiles& files);

  /// Loads the same files again. After an error, the previous credentials stay in use.
  [[nodiscard]] Result<void> reload();

  /// Returns the earliest expiry in this node's certificate chain, in Unix seconds.
  [[nodiscard]] std::int64_t expiry_s() const;
  [[nodiscard]] bool serves_clients() const;
  [[nodiscard]] std::shared_ptr<ssl_ctx_st> context() const;

 private:
  struct Shared;
  TlsCredentials() = default;

  std::shared_ptr<Shared> shared_;
};

}  // namespace lockstep::io
