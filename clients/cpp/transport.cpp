// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/transport.hpp"

#include <arpa/inet.h>
#include <fmt/format.h>
#include <openssl/ssl.h>
#include <sys/socket.h>

#include <cerrno>
#include <system_error>
#include <utility>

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
  if (security.token.size() > max_token_bytes)
    return std::unexpected(fmt::format("the token is longer than {} bytes", max_token_bytes));
  const bool has_token = !security.token.empty() || security.current_token;
  if (security.certificate.empty() && !security.key.empty())
    return std::unexpected(fmt::format("the private key {} was given without a client certificate", security.key));
  if (!security.tls && security.authority.empty() && security.certificate.empty() && security.server_name.empty())
    return TlsContext{.requires_loopback = has_token && !security.allow_plaintext_token};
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

namespace {

constexpr const char* closed_by_node = "the node closed the connection";
/// The TLS key is updated after this many records, well below the AES-GCM usage limit (RFC 8446, 5.5).
constexpr std::uint32_t records_per_key = 1U << 16U;

bool is_transient(int error) {
  return error == EAGAIN || error == EINTR;
}

}  // namespace

Transport::~Transport() {
  SSL_free(ssl_);
}

void Transport::create_ssl(SSL_CTX& context) {
  ssl_ = SSL_new(&context);
  LOCKSTEP_ASSERT(ssl_ != nullptr, "OpenSSL is out of memory");
  BIO* const bio = make_transport_bio(*this);
  SSL_set_bio(ssl_, bio, bio);  // Takes ownership.
}

void Transport::accept_tls(SSL_CTX& context) {
  create_ssl(context);
  SSL_set_accept_state(ssl_);
}

void Transport::start_tls(const TlsContext& context, const std::string& host) {
  if (is_local_) return;
  has_tls_mismatch_ = context.exposes_token(host);
  if (has_tls_mismatch_)
    error_ = fmt::format("cannot send the token to {} without TLS; enable TLS, or allow a plaintext token", host);
  if (context.openssl == nullptr) return;
  create_ssl(*context.openssl);
  SSL_set_connect_state(ssl_);
  std::string name = context.server_name.empty() ? host : context.server_name;
  if (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl_), name.c_str()) == 1) return;
  if (name.empty() || SSL_set1_host(ssl_, name.c_str()) != 1 ||
      SSL_ctrl(ssl_, SSL_CTRL_SET_TLSEXT_HOSTNAME, TLSEXT_NAMETYPE_host_name, name.data()) != 1) {
    error_ = fmt::format("'{}' is not a valid TLS server name", name);
    has_tls_mismatch_ = true;
  }
}

Transport::Transferred Transport::write(std::span<const std::byte> bytes) {
  if (!error_.empty()) return std::unexpected(error_);
  if (ssl_ == nullptr) return finish(is_local_ ? write_shared(bytes) : write_raw(bytes));
  if (bytes.empty()) return std::size_t{0};
  ERR_clear_error();
  std::size_t written = 0;
  if (SSL_write_ex(ssl_, bytes.data(), bytes.size(), &written) != 1) return finish(0);
  if (++records_ % records_per_key == 0) SSL_key_update(ssl_, SSL_KEY_UPDATE_NOT_REQUESTED);
  return written;
}

Transport::Transferred Transport::read(std::span<std::byte> into) {
  if (is_local_) return finish(read_shared(into));
  std::size_t got = 0;
  if (ssl_ != nullptr) {
    ERR_clear_error();
    return SSL_read_ex(ssl_, into.data(), into.size(), &got) == 1 ? got : finish(0);
  }
  got = read_raw(into);
  const bool is_first = got != 0 && !has_received_;
  if (is_first) has_received_ = true;
  if (is_first && got > 1 && into[0] == std::byte{SSL3_RT_ALERT} && into[1] == std::byte{SSL3_VERSION_MAJOR}) {
    has_tls_mismatch_ = true;
    return std::unexpected("the node requires TLS; enable TLS in the client (--tls or --tls-ca)");
  }
  return finish(got);
}

/// Converts a byte count to a result. A count of 0 becomes an error if the connection has failed, and otherwise means
/// that the call would block.
Transport::Transferred Transport::finish(std::size_t bytes) {
  if (bytes != 0) return bytes;
  if (error_.empty() && ssl_ != nullptr) {
    error_ = tls_error();
    has_tls_mismatch_ = !error_.empty() && error_ != closed_by_node;
  }
  if (error_.empty()) return bytes;
  return std::unexpected(error_);
}

/// Describes why the last OpenSSL call failed. Returns "" if it would block.
std::string Transport::tls_error() const {
  const int state = SSL_get_error(ssl_, 0);
  if (state == SSL_ERROR_WANT_READ || state == SSL_ERROR_WANT_WRITE) return {};
  if (state == SSL_ERROR_ZERO_RETURN) return closed_by_node;
  const bool is_alert = ERR_GET_REASON(ERR_peek_error()) >= SSL_AD_REASON_OFFSET;
  const std::string reason = openssl_error();
  if (const long verdict = SSL_get_verify_result(ssl_); verdict != X509_V_OK)
    return fmt::format("cannot verify the node's certificate: {}; check the trusted CAs and the host name",
                       X509_verify_cert_error_string(verdict));
  if (is_alert) return fmt::format("the node rejected the TLS connection: {}; check the client certificate", reason);
  return fmt::format("TLS failed: {}; check that the node uses TLS", reason);
}

std::string Transport::tls_channel_binding() const {
  constexpr std::string_view label = "EXPORTER-Channel-Binding";
  unsigned char value[32];
  if (ssl_ == nullptr ||
      SSL_export_keying_material(ssl_, value, sizeof value, label.data(), label.size(), nullptr, 0, 0) != 1)
    return "";
  return {reinterpret_cast<const char*>(value), sizeof value};
}

bool Transport::has_untrusted_peer() const {
  return ssl_ != nullptr && SSL_get_verify_result(ssl_) != X509_V_OK;
}

bool Transport::wants_write(bool has_output) const {
  if (ssl_ == nullptr || SSL_is_init_finished(ssl_) != 0) return has_output && !is_local_;
  return !SSL_want_read(ssl_);
}

bool Transport::has_buffered_input() const {
  return may_have_input_ || (ssl_ != nullptr && SSL_has_pending(ssl_) != 0);
}

std::size_t Transport::write_shared(std::span<const std::byte> bytes) {
  if (!channel_) return 0;
  std::size_t written = channel_->write(bytes);
  has_unsent_ = written != bytes.size();
  if (has_unsent_ && request_wakeup()) written += channel_->write(bytes.subspan(written));
  return finish_shared(written);
}

std::size_t Transport::read_shared(std::span<std::byte> into) {
  if (!channel_) {
    auto accepted = IpcChannel::accept(socket_);
    if (!accepted) error_ = accepted.error().message;
    if (!accepted || !*accepted) return 0;
    channel_ = std::move(*accepted);
  }
  std::size_t got = channel_->read(into);
  idle_reads_ = got == 0 ? idle_reads_ + 1 : 0;
  // Reading the socket discards wakeups, and shows whether the node has gone. A spinning client does that only after a
  // long silence.
  if (got == 0 && (!spins_ || idle_reads_ % 4096 == 0)) {
    std::byte wakeups[64];
    read_raw(wakeups);
    static_cast<void>(request_wakeup());
    got = channel_->read(into);
  }
  may_have_input_ = got != 0 && !spins_;
  return finish_shared(got);
}

bool Transport::request_wakeup() {
  return !spins_ && channel_->request_wakeup(IpcHeader::wake_on_input | (has_unsent_ ? IpcHeader::wake_on_space : 0));
}

std::size_t Transport::finish_shared(std::size_t bytes) {
  if (channel_->take_wakeup()) IpcChannel::wake(socket_);
  if (channel_->is_corrupt()) error_ = "the memory shared with the node is corrupt";
  return bytes;
}

std::size_t Transport::read_raw(std::span<std::byte> into) {
  const ssize_t got = ::recv(socket_, into.data(), into.size(), 0);
  if (got > 0) return static_cast<std::size_t>(got);
  if (got == 0)
    error_ = closed_by_node;
  else if (!is_transient(errno))
    error_ = "cannot receive from the node: " + std::generic_category().message(errno);
  return 0;
}

std::size_t Transport::write_raw(std::span<const std::byte> bytes) {
  const ssize_t written = ::send(socket_, bytes.data(), bytes.size(), MSG_NOSIGNAL);
  if (written >= 0) return static_cast<std::size_t>(written);
  if (!is_transient(errno)) error_ = "cannot send to the node: " + std::generic_category().message(errno);
  return 0;
}

}  // namespace lockstep::client
