// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/tls.hpp"

#include <arpa/inet.h>
#include <fmt/format.h>
#include <openssl/ssl.h>

#include "base/error.hpp"
#include "base/openssl_support.hpp"

namespace lockstep::client {
namespace {

std::expected<void, std::string> load_tls_files(SSL_CTX* context, const ClientSecurity& security) {
  const auto reject = [](const char* what, const std::string& path) {
    return std::unexpected(fmt::format("cannot load {} {}: {}", what, path, openssl_error()));
  };
  ERR_clear_error();
  if (security.authority.empty())
    SSL_CTX_set_default_verify_paths(context);
  else if (SSL_CTX_load_verify_file(context, security.authority.c_str()) != 1)
    return reject("the CA certificates", security.authority);
  if (security.certificate.empty()) return {};
  if (SSL_CTX_use_certificate_chain_file(context, security.certificate.c_str()) != 1)
    return reject("the client certificate", security.certificate);
  SSL_CTX_set_default_passwd_cb(context, [](char*, int, int, void*) { return -1; });  // Never prompts for a password.
  const std::string& key = security.key.empty() ? security.certificate : security.key;
  if (SSL_CTX_use_PrivateKey_file(context, key.c_str(), SSL_FILETYPE_PEM) != 1 ||
      SSL_CTX_check_private_key(context) != 1)
    return reject("the client certificate's private key from", key);
  return {};
}

}  // namespace

std::expected<TlsContext, std::string> TlsContext::create(const ClientSecurity& security) {
  if (security.token.size() > 1024) return std::unexpected("the token is longer than 1024 bytes");
  if (security.certificate.empty() && !security.key.empty())
    return std::unexpected(fmt::format("the private key {} was given without a client certificate", security.key));
  if (!security.tls && security.authority.empty() && security.certificate.empty() && security.server_name.empty())
    return TlsContext{.requires_loopback = !security.token.empty() && !security.allow_plaintext_token};
  TlsContext made{{SSL_CTX_new(TLS_client_method()), SSL_CTX_free}, security.server_name};
  SSL_CTX* const context = made.openssl.get();
  LOCKSTEP_ASSERT(context != nullptr && SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION) == 1,
                  "OpenSSL must support TLS 1.3");
  SSL_CTX_set_verify(context, SSL_VERIFY_PEER, nullptr);
  SSL_CTX_set_mode(context, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
  SSL_CTX_set_read_ahead(context, 1);
  X509_STORE_set_flags(SSL_CTX_get_cert_store(context), X509_V_FLAG_PARTIAL_CHAIN);
  LOCKSTEP_TRY(load_tls_files(context, security));
  return made;
}

bool TlsContext::exposes_token(const std::string& host) const {
  if (!requires_loopback || host == "localhost" || host == "::1") return false;
  unsigned char address[4];
  return ::inet_pton(AF_INET, host.c_str(), address) != 1 || address[0] != 127;
}

}  // namespace lockstep::client
